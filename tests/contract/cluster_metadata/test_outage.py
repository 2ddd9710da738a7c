"""An unreachable service is never mistaken for an answer."""

import asyncio

import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_core.cluster_metadata.access import AccessChange
from aquifer_core.cluster_metadata.groups import ShareState, StoredGroup
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.cluster_metadata.offset_expiry import OffsetExpiry
from aquifer_core.cluster_metadata.transactions import NO_PRODUCER, Transaction
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings
from aquifer_standalone.ports import hold_port
from fixtures.broker.cluster_steps import coordinated_by, new_process


@pytest.fixture
async def metadata():
    with hold_port() as port:
        async with connect(
            f"127.0.0.1:{port.number}", settings=GrpcClientSettings(max_attempts=1)
        ) as channel:
            yield GrpcClusterMetadata(channel)


async def test_every_call_raises_unavailable(metadata):
    log, store = metadata.transactions, metadata.group_states
    broker, coordination = new_process(1), coordinated_by(1, {1: 1})
    expiry = OffsetExpiry(topics=(), expiry_time_ms=0, retention_ms=None, now_ms=0)
    share = ShareState(topic_id=KafkaUuid.random(), partition=0)
    results = await asyncio.gather(
        metadata.allocate_broker_id(),
        metadata.claim_broker_id(1, broker.incarnation, "locks"),
        metadata.register_broker(broker),
        metadata.heartbeat(1, 1),
        metadata.unregister_broker(1, 1),
        metadata.remove_broker(1),
        anext(metadata.watch(0)),
        metadata.create_topics([]),
        metadata.delete_topics([]),
        metadata.create_partitions([]),
        metadata.alter_configs(ConfigResource.TOPIC, "t", []),
        metadata.change_isrs([]),
        metadata.report_replicas(1, 1, []),
        metadata.elect_leaders([], unclean=False),
        metadata.reassign({}),
        metadata.summarize_lag(LagKind.CONSUMER, 1, {}, 1),
        metadata.allocate_producer_ids(1, 1),
        metadata.commit_offsets("g", [], coordination),
        metadata.fetch_offsets("g", None),
        metadata.delete_offsets("g", None, coordination),
        metadata.due_offsets(0, 1),
        metadata.expire_offsets("g", expiry, coordination),
        metadata.list_groups(),
        metadata.access.sync(0, cached=True),
        metadata.access.alter(AccessChange()),
        log.acquire("x", coordination),
        log.get("x"),
        log.put(Transaction(transactional_id="x", producer=NO_PRODUCER, timeout_ms=1)),
        anext(log.scan(unfinished_only=False)),
        log.expire(0),
        log.stage_offsets("x", NO_PRODUCER, "g", [], coordination),
        log.pending_offsets("g"),
        store.group_ids(),
        store.get("g"),
        store.put("g", StoredGroup(), 0, coordination),
        store.shares("g"),
        store.reset_shares("g", [], coordination),
        store.claim_share("g", share.topic_id, 0, 0, 1),
        store.write_share("g", share, 1, 1),
        return_exceptions=True,
    )
    assert [each for each in enumerate(results) if not isinstance(each[1], UnavailableError)] == []
