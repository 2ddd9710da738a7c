"""A topic's kind is decided in one place."""

import re
from pathlib import Path

import aquifer_broker
import pytest
from aquifer_broker.cluster.topic_kind import Sequencer, kind_of
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
from aquifer_core.config.conversion import CONVERSION, Phase

DISKLESS = {"diskless.enable": "true"}
CONVERTING = DISKLESS | {CONVERSION: f"{Phase.SEALED.value},0,{Phase.SEALED.value},0"}
ASKS_FOR_THE_KIND = re.compile(
    r"""is_coordinated|has_coordinated_topics|diskless_mode|[=!]=\ "coordinator"
    |isinstance\([^)]*\b(Tail|CoordinatedPartition)\b
    |(\bis|\bis\ not|[=!]=)\ (Sequencer\.|_COORDINATED)""",
    re.VERBOSE,
)


@pytest.mark.parametrize(
    ("configs", "expected"),
    [
        ({}, (Sequencer.LEADER, False, True)),
        ({"remote.storage.enable": "true"}, (Sequencer.LEADER, False, True)),
        (DISKLESS, (Sequencer.LEADER, True, True)),
        (CONVERTING, (Sequencer.LEADER, True, True)),
        (CONVERTING | {"cleanup.policy": "compact"}, (Sequencer.LEADER, False, True)),
        (DISKLESS | {"diskless.mode": "coordinator"}, (Sequencer.BATCH_COORDINATOR, True, False)),
        ({READ_REPLICA_OF: "source"}, (Sequencer.LEADER, False, False)),
    ],
)
def test_configs_decide_who_orders_writes_and_where_records_are(configs, expected):
    kind = kind_of(configs)
    assert (kind.sequencer, kind.is_diskless, kind.is_replicated) == expected


def test_few_modules_ask_whether_a_topic_is_coordinated():
    """A new difference between the kinds belongs in a member of `TopicKind`, `Partition` or `Log`."""
    root = Path(aquifer_broker.__file__).parent
    asking = [
        str(path.relative_to(root))
        for path in root.rglob("*.py")
        if path.parent != root / "diskless" / "coordinated"
        and path != root / "hosting" / "tail_host.py"  # Like that folder, it never sees a replica.
        and ASKS_FOR_THE_KIND.search(path.read_text())
    ]
    assert "cluster/topic_kind.py" in asking
    assert len(asking) <= 5, asking
