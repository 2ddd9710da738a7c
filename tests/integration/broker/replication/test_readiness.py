"""The health check that rollouts and node drains go by."""

import pytest
from aquifer_core.cluster_metadata.topology import NO_LEADER, NewTopic
from aquifer_rpc.health_check import check
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

LOG_SERVICE = "aquifer.broker.v1.BrokerLogService"


async def test_a_broker_is_ready_when_it_is_in_sync_or_has_no_leader_to_follow(coordinated_cluster):
    cluster = coordinated_cluster

    async def is_ready(node_id, service=""):
        address = cluster.nodes[node_id].view.brokers[node_id].broker_log_address
        problem = await check(address, service=service, deadline_s=60)
        assert problem in (None, f"{address}: NOT_SERVING")
        return problem is None

    configs = {"follower.replication.throttled.replicas": "*"}
    topic = NewTopic(name="t", assignments={0: (1, 2)}, configs=configs)
    await cluster.any.services.metadata.create_topics([topic])
    await cluster.until(isr=(1, 2))
    assert await is_ready(2)
    await cluster.stop(2)
    await cluster.until(isr=(1,))
    for _ in range(3):
        await cluster.produce(bytes(1000))
    await cluster.stop(1)

    await cluster.start(2, follower_replication_throttled_rate="1")
    await cluster.until(leader=NO_LEADER)
    assert await is_ready(2)

    await cluster.start(1)
    await cluster.until(leader=1, isr=(1,), leader_recovering=False)
    assert await is_ready(1)
    assert not await is_ready(2)
    assert await is_ready(2, LOG_SERVICE)

    await cluster.stop(2)
    await cluster.start(2)
    await eventually(lambda: is_ready(2))
    assert cluster.nodes[2].view.topic("t").partition(0).isr == (1, 2)
