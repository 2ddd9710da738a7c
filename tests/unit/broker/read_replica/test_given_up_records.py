"""An election at the source while a read replica cannot reach the store."""

import asyncio

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.components import Hosting
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.tail.remote_only import TieredEnd
from aquifer_broker.read_replica.damage import DamagedPartitions
from aquifer_broker.read_replica.log_ends import SourceLogEnds
from aquifer_broker.read_replica.partitions import SourcePartitions
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.cluster_metadata.topology import ClusterUpdate
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.runtime.clock import SystemClock
from fixtures.broker.tiered_broker import tiered_topic
from fixtures.polling import eventually


class Source:
    """The source's services, whose store does not answer until `is_up` is set."""

    def __init__(self):
        self.tiered = SourceRange(0, 30, 0, later_epochs=((1, 35),))
        self.damaged, self.is_up = DamagedPartitions(), asyncio.Event()

    async def ranges(self, tips, retry=True):
        return [self.tiered] * len(tips)

    async def read(self, tip, tiered):
        await self.is_up.wait()
        return TieredEnd(tiered.end_offset, tiered.end_offset, [LeaderEpochEntry(0, 0)])

    async def alter(self, broker_epoch, floors):
        pass


@pytest.mark.parametrize("is_loading", [False, True])
@pytest.mark.parametrize(
    ("tiered", "is_kept"),
    [
        pytest.param(SourceRange(0, 20, 0, 2, later_epochs=((2, 20),)), False, id="shorter"),
        pytest.param(SourceRange(0, 50, 2), False, id="grown again"),
        pytest.param(SourceRange(0, 50, 1), True, id="clean"),
        pytest.param(SourceRange(0, 50, 0), True, id="no election"),
    ],
)
async def test_given_up_records_do_not_wait_for_the_store(tmp_path, tiered, is_kept, is_loading):
    view, topic, source = ClusterView(), tiered_topic("orders"), Source()
    view.apply(ClusterUpdate(version=1, is_snapshot=True, topics=(topic,)))
    async with LogManager([tmp_path], broker_id=1, cluster_id="cluster") as logs:
        hosting = Hosting(node_id=1, view=view, logs=logs, defaults=LogConfig())
        partitions = SourcePartitions(
            hosting.partitions,
            hosting.tails,
            node_id=1,
            view=view,
            source=source,
            own=source,
            ends=source,
            log_ends=SourceLogEnds(source),
            clock=SystemClock(),
        )
        source.is_up.set()
        assert await partitions.catch_up([topic.id_of(0)]) == []
        hosted = hosting.partitions.get("orders", 0)
        source.is_up.clear()
        if is_loading:
            source.tiered = source.tiered._replace(end_offset=33)
            await partitions._refresh()
        source.tiered = tiered
        await partitions._refresh()
        assert hosted.source.is_known is is_kept

        async def has_followed():
            await partitions._refresh()
            return hosted.source.is_known and hosted.log.log_end_offset == tiered.end_offset

        source.is_up.set()
        await eventually(has_followed)
        await partitions.close()
