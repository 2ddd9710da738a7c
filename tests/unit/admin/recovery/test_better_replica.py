"""No loss is accepted while a follower has the records."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import LogDescription
from aquifer.manager.v1.remote_log_manager_service_pb2 import TaskAction
from aquifer_admin.recovery import scrub
from aquifer_admin.recovery.replica_logs import read_lineages
from aquifer_admin.recovery.scrub_results import Scrubbed, ScrubOptions
from aquifer_admin.services.metadata import Snapshot
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.errors import PreconditionError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.broker_log import log_description_from_pb

PARTITION = PartitionInfo(partition=0, leader=1, replicas=(1, 2), isr=(1, 2))
TOPIC = TopicInfo(name="t", topic_id=KafkaUuid.random(), partitions=(PARTITION,))
WHERE = TOPIC.id_of(0)
SNAPSHOT = Snapshot(
    version=0,
    topics=[TOPIC],
    brokers=[BrokerInfo(broker_id=n, incarnation="", broker_log_address=str(n)) for n in (1, 2)],
)


def session_with(*local_starts):
    """Broker 1 leads. One without a local start does not answer."""

    async def snapshot():
        return SNAPSHOT

    def broker(address):
        async def hosted_logs(logs, retry):
            if (start := local_starts[int(address) - 1]) is None:
                raise UnavailableError("it is down")
            log = {
                "topic_id_partition": tip_to_pb(logs[0].topic_id_partition),
                "leader": address == "1",
                "local_log_start_offset": start,
                "high_watermark": 50,
                "leader_epochs": [{"epoch": int(address), "start_offset": 0}],
            }
            return [log_description_from_pb(LogDescription(**log))]

        return SimpleNamespace(hosted_logs=hosted_logs)

    return SimpleNamespace(broker=broker, metadata=SimpleNamespace(snapshot=snapshot))


@pytest.mark.parametrize(
    ("follower_start", "remedy", "kept"),
    [(0, "", "10-19"), (15, "", "15-19"), (20, "", ""), (None, "", ""), (0, "copy_again", "")],
)
async def test_the_refusal_names_the_follower_and_its_offsets(
    monkeypatch, follower_start, remedy, kept
):
    async def look(_session, _partitions, options):
        assert not options.heal
        segment = {"start_offset": 10, "end_offset": 19}
        lost = TaskAction(action="missing", remedy=remedy, segment=segment)
        return Scrubbed(findings=[(0, lost)], errors=[], truncated=[])

    monkeypatch.setattr(scrub, "_scrub_segments", look)
    options = ScrubOptions(heal=True, accept_loss=True, shallow=False, timeout_s=1)
    refused = pytest.raises(PreconditionError, match=f"broker 2 still has offsets {kept} of t-0")
    with refused if kept else nullcontext():
        session = session_with(30, follower_start)
        await scrub._require_no_better_replica(session, SNAPSHOT, TOPIC, [WHERE], options)


async def test_a_lineage_comes_from_the_leader():
    assert await read_lineages(session_with(0, 0), [WHERE]) == {
        (str(TOPIC.topic_id), 0): (LeaderEpochEntry(1, 0),)
    }
    assert not await read_lineages(session_with(None, 0), [WHERE])
