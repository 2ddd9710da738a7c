"""The stage that `aquifer status` names, for each pattern of load."""

import pytest
from aquifer_core.health.roster import SILENT, Load, Replica
from aquifer_metadata.domain.roster.bottlenecks import bottleneck_findings

SERVICES = ("broker", "coordinator", "manager", "metadata", "storage")


def cluster(**loads):
    return [Replica(name, f"{name} 1", load=loads.get(name, Load(0.1))) for name in SERVICES]


@pytest.mark.parametrize(
    ("loads", "stages"),
    [
        ({}, []),
        ({"broker": Load(0.8, 0.4, 0.3), "metadata": Load(0.8, database_wait_s=0.02)}, []),
        ({"manager": Load(1)}, []),
        ({"broker": Load(1, store_wait_s=3, metadata_wait_s=3)}, ["broker"]),
        ({"coordinator": Load(0.95)}, ["coordinator"]),
        ({"broker": Load(0.2, store_wait_s=3)}, ["object store"]),
        ({"broker": Load(0.2, store_wait_s=3), "storage": Load(0.7)}, ["storage"]),
        ({"broker": Load(0.5, metadata_wait_s=0.03), "metadata": Load(1)}, []),
        (
            {"broker": Load(0.5, metadata_wait_s=2), "metadata": Load(1, database_wait_s=0.2)},
            ["metadata"],
        ),
        ({"metadata": Load(1)}, ["metadata"]),
        ({"broker": Load(0.5, metadata_wait_s=2), "metadata": Load(0.7)}, ["metadata"]),
        (
            {"broker": Load(0.5, metadata_wait_s=2), "metadata": Load(0.7, database_wait_s=0.2)},
            ["database"],
        ),
        ({"broker": Load(0.5, metadata_wait_s=2)}, ["database"]),
        ({"metadata": Load(0.1, database_wait_s=0.06)}, ["database"]),
    ],
)
def test_only_the_slow_stage_is_named(loads, stages):
    assert [finding.subject for finding in bottleneck_findings(cluster(**loads))] == stages


def test_an_old_report_says_nothing_about_now():
    [busy, *_] = cluster(broker=Load(1))
    assert not list(
        bottleneck_findings([busy._replace(state=SILENT), busy._replace(reported_ago_ms=20_000)])
    )


def test_thirty_busy_brokers_are_one_warning():
    [finding] = bottleneck_findings(
        [Replica("broker", f"broker {n}", load=Load(1)) for n in range(30)]
    )
    assert "broker 4 and 25 more" in finding.cause
    assert not finding.is_error
