"""A client that names a topic which a read replica has not followed yet."""

import asyncio

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.read_replica.new_topics import NewTopics
from aquifer_core.cluster_metadata.read_replica import SourceTopic, SourceTopics
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid
from fixtures.polling import eventually

ORDERS = SourceTopic(topic_id=KafkaUuid.random(), name="orders", partitions=1)


class Replica:
    def __init__(self):
        self.view, self.listings, self.error = ClusterView(), 0, None
        self.topics = NewTopics(pattern="orders.*", view=self.view, listing=self.listing)

    async def listing(self):
        self.listings += 1
        if self.error:
            raise self.error
        return SourceTopics("source", False, (ORDERS,))


async def test_it_waits_until_the_view_has_the_topic():
    replica = Replica()
    waiting = asyncio.create_task(replica.topics.wait_for(["orders", "orders-missing"]))
    await eventually(lambda: replica.listings)
    assert not waiting.done()
    topic = TopicInfo(topic_id=ORDERS.topic_id, name="orders", partitions=())
    replica.view.apply(ClusterUpdate(version=1, is_snapshot=True, topics=(topic,)))
    await waiting


@pytest.mark.parametrize("error", [None, UnavailableError("down")])
async def test_missing_topics_share_one_listing_and_are_not_asked_for_again(error):
    replica = Replica()
    replica.error = error
    for _ in range(2):
        await asyncio.gather(*(replica.topics.wait_for([f"orders-{n}"]) for n in range(50)))
    assert replica.listings == 1


async def test_a_name_outside_the_pattern_costs_nothing():
    replica = Replica()
    await replica.topics.wait_for(["payments"])
    assert replica.listings == 0
