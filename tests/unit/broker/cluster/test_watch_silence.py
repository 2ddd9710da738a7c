"""The watch gives up on a silent service, but not on a snapshot that takes long to arrive."""

import asyncio
from types import SimpleNamespace

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_broker.cluster.metadata_link import ClusterWatch
from aquifer_broker.cluster.view import ClusterView
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.cluster_parts import whole_changes
from aquifer_rpc.convert.cluster import update_from_pb


async def test_every_part_of_a_snapshot_counts_as_a_sign_of_life(monkeypatch):
    loop = asyncio.get_running_loop()
    now_s = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now_s)
    attempts = []

    async def parts():
        nonlocal now_s
        for left in reversed(range(5)):
            now_s += 10
            for _ in range(3):  # lets a due timeout fire
                await asyncio.sleep(0)
            yield pb.WatchClusterMetadataResponse(version=1, snapshot={}, continues=left > 0)
        await asyncio.Event().wait()

    async def watch(from_version, *, on_part):
        attempts.append(from_version)
        async for message in whole_changes(parts(), on_part):
            yield update_from_pb(message)

    view = ClusterView()
    async with ClusterWatch(SimpleNamespace(watch=watch), view, on_replaced=lambda: None):
        assert (view.version, attempts) == (1, [0])


async def test_a_delta_for_an_unknown_topic_is_replaced_by_a_snapshot():
    topic = TopicInfo(topic_id=KafkaUuid.random(), name="t", partitions=())
    attempts = []

    async def watch(from_version, *, on_part):
        attempts.append(from_version)
        if len(attempts) == 1:
            yield ClusterUpdate(version=1, is_snapshot=True)
            yield ClusterUpdate(version=2, changed_partitions={topic.topic_id: ()})
        elif from_version == 0:
            yield ClusterUpdate(version=2, is_snapshot=True, topics=(topic,))
        await asyncio.Event().wait()

    view = ClusterView()
    async with ClusterWatch(SimpleNamespace(watch=watch), view, on_replaced=lambda: None):
        assert await view.wait_until(lambda: view.version == 2, 60)
    assert (attempts[:2], view.topic("t")) == ([0, 0], topic)
