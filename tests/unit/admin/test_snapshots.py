"""The metadata client converts a topic only when it has changed."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_core.ids import KafkaUuid


async def test_a_later_snapshot_reuses_the_topics_that_have_not_changed(monkeypatch):
    ids = {name: str(KafkaUuid.random()) for name in ("kept", "moved", "deleted")}
    leaders = dict.fromkeys(ids, 1)

    async def watch(_method, _request, _options):
        topics = [
            pb.Topic(name=name, topic_id=ids[name], partitions=[{"leader": leader}])
            for name, leader in leaders.items()
        ]
        yield pb.WatchClusterMetadataResponse(snapshot={"cluster_id": "c", "topics": topics})

    options = ConnectionOptions(metadata=("127.0.0.1:1",), manager=(), storage=(), timeout_s=1)
    async with Session(options) as session:
        monkeypatch.setattr(session.metadata, "send_stream", watch)
        before = await session.metadata.snapshot()
        leaders["moved"] = 2
        del leaders["deleted"]
        after = await session.metadata.snapshot()

    assert after.cluster_id == "c"
    assert after.topics[0] is before.topics[0]
    assert {topic.name: topic.partitions[0].leader for topic in after.topics} == leaders
