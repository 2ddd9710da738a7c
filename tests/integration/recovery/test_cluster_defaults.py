"""What deletes records does not depend on which broker leads a partition."""

from datetime import timedelta

import pytest
from aquifer_metadata.adapters.postgres.cluster import defaults
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

HOUR, FOR_EVER = {"log.retention.hours": "1"}, {"log.retention.hours": "-1"}


async def write_old_segment(cluster, topic, options):
    await cluster.json(f"aquifer topics create {topic} {options}")
    await cluster.produce(topic, [b"old"], timestamp=1000)
    assert await cluster.read(topic, 1) == [b"old"]
    [node] = cluster.nodes.values()
    await node.services.logs.find(topic, 0).roll_active()
    await eventually(lambda: any(cluster.store.glob(f"{topic}-*/0/*.manifest")))


async def survives_retention(cluster, topic):
    await eventually(lambda: cluster.json(f"aquifer partitions run-task {topic} 0 expiration"))
    return any(cluster.store.glob(f"{topic}-*/0/*.manifest")) and await cluster.read(topic, 1) == [
        b"old"
    ]


async def test_only_a_deliberate_change_of_the_default_deletes_records(
    tmp_path, metadata_dsn, monkeypatch
):
    monkeypatch.setattr(defaults, "CHANGE_AFTER", timedelta(seconds=0.5))
    async with ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster:
        await cluster.start_coordinator()
        await cluster.start_stateless("original", FOR_EVER)
        await write_old_segment(cluster, "t", "")

        await cluster.start_stateless("template")
        [finding] = await cluster.until_errors("defaults_disputed")
        assert finding["subject"] == "retention.ms"
        await cluster.stop("original")
        await cluster.until_errors("defaults_disputed")
        assert await survives_retention(cluster, "t")

        await cluster.start_stateless("deliberate", HOUR)
        await cluster.stop("template")
        await eventually(lambda: not any(cluster.store.glob("t-*/0/*.manifest")))
        await cluster.until_errors()


async def test_only_the_policy_delete_applies_retention(tmp_path, metadata_dsn):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        for topic, kind in (("tiered", "--tiered"), ("coordinated", "--diskless-mode coordinator")):
            await write_old_segment(
                cluster,
                topic,
                f"{kind} --config cleanup.policy= --config remote.log.retention.minutes=1",
            )

            assert await survives_retention(cluster, topic)
        await eventually(
            lambda: cluster.nodes[1].services.logs.find("tiered", 0).local_log_start_offset == 1
        )
