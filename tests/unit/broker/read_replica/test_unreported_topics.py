"""A read replica keeps the topics that its source's rebuilt database has not heard of yet."""

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.read_replica.topics import SourceTopicsFollower
from aquifer_core.cluster_metadata.read_replica import SourceRange, SourceTopic, SourceTopics
from aquifer_core.cluster_metadata.topology import BrokerInfo, ClusterUpdate
from aquifer_core.ids import KafkaUuid
from fixtures.broker.tiered_broker import tiered_topic

UNREPORTED = SourceRange(0, 30, 0, is_known=False)


class Services:
    def __init__(self, tiered, names):
        self.tiered, self.names, self.removed = tiered, names, []

    async def topics(self, cluster_id):
        listed = tuple(SourceTopic(KafkaUuid.random(), name, 1) for name in self.names)
        return SourceTopics(cluster_id, True, listed)

    async def ranges(self, tips):
        return [self.tiered] * len(tips)

    async def alter(self, broker_epoch, removed=(), topics=()):
        self.removed += removed
        return 0


@pytest.mark.parametrize(
    ("tiered", "names", "pattern", "is_kept"),
    [
        pytest.param(UNREPORTED, ["other"], ".*", True, id="unreported"),
        pytest.param(SourceRange(0, 30, 0), [], ".*", False, id="deleted"),
        pytest.param(SourceRange(0, 0, is_known=False), [], ".*", False, id="purged"),
        pytest.param(UNREPORTED, ["orders"], ".*", False, id="created again"),
        pytest.param(UNREPORTED, [], "other", False, id="outside the pattern"),
    ],
)
async def test_an_unlisted_topic(tiered, names, pattern, is_kept):
    view, topic, services = ClusterView(), tiered_topic("orders"), Services(tiered, names)
    broker = BrokerInfo(broker_id=1, incarnation="", broker_epoch=view.broker_epoch, alive=True)
    view.apply(ClusterUpdate(version=1, is_snapshot=True, topics=(topic,), brokers=(broker,)))
    await SourceTopicsFollower(
        cluster_id="source", pattern=pattern, view=view, source=services, own=services
    ).follow()
    assert services.removed == ([] if is_kept else [topic.topic_id])
