"""Every kind of topic that takes writes makes Kafka's checks of Produce and DeleteRecords.

The tests share a cluster.
"""

import itertools
import time
from functools import partial

import pytest
import pytest_asyncio
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.logs import client_batch
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.asyncio(loop_scope="module")

KINDS = {
    "classic": {},
    "tiered": {"remote_storage_enable": "true"},
    "leader-based": {"diskless_enable": "true"},
    "coordinated": {"diskless_enable": "true", "diskless_mode": "coordinator"},
}
MIB = 1 << 20
LATEST = -1
_NAMES = (f"t{number}" for number in itertools.count())


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory, postgres_dsn, metadata_template):
    root = tmp_path_factory.mktemp("cluster")
    with (
        new_database(postgres_dsn, metadata_template) as dsn,
        pytest.MonkeyPatch.context() as patch,
    ):
        async with running_coordinated_cluster(root, dsn, patch, brokers=(1,)) as cluster:
            yield cluster.any


@pytest_asyncio.fixture(loop_scope="module", params=KINDS)
async def new_topic(request, node):
    """Creates a topic of the kind, with further configs, and waits for its leader."""
    async with KafkaWire(node.port("PLAINTEXT")) as wire:

        async def create(**configs):
            name = next(_NAMES)
            topic = await WireTopic.create(wire, name, **KINDS[request.param], **configs)
            await eventually(
                lambda: (led := node.services.partitions.get(name, 0)) and led.is_leader
            )
            return topic

        yield create


def batch(*, ahead_ms=0, **options):
    return client_batch(timestamp_ms=int(time.time() * 1000) + ahead_ms, **options)


async def error_of(topic, records, **options):
    return (await topic.produce(records, timeout_s=50, **options)).error_code


async def test_damaged_large_and_postdated_batches_are_refused(new_topic):
    topic = await new_topic(max_message_bytes=str(2 * MIB), segment_bytes=str(MIB))
    assert await error_of(topic, batch()[:-1] + b"?") is ErrorCode.corrupt_message
    assert await error_of(topic, batch(value=bytes(2 * MIB))) is ErrorCode.message_too_large
    assert await error_of(topic, batch(value=bytes(MIB))) is ErrorCode.record_list_too_large
    assert await error_of(topic, batch(ahead_ms=86_400_000)) is ErrorCode.invalid_timestamp
    assert (await topic.produce(batch(), timeout_s=50)).base_offset == 0


async def test_a_transactional_batch_needs_its_id_and_an_ongoing_transaction(new_topic, node):
    topic = await new_topic()
    producer = WireProducer(node.port("PLAINTEXT"), topic.name, 1)
    assert not await producer.init()
    records = batch(
        producer_id=producer.producer_id, epoch=producer.epoch, sequence=0, transactional=True
    )
    produce = partial(error_of, topic, records)
    assert await produce() is ErrorCode.transactional_id_authorization_failed
    assert await produce(transactional_id="") is ErrorCode.invalid_request
    assert await produce(transactional_id=topic.name) is ErrorCode.invalid_txn_state
    assert (await topic.offset(LATEST)).offset == 0


async def test_delete_records_stays_within_the_log(new_topic):
    topic = await new_topic()
    assert not await error_of(topic, batch(count=3))
    for offset in (-2, 4):
        assert (await topic.delete_records(offset)).error_code is ErrorCode.offset_out_of_range
    assert (await topic.delete_records(1)).low_watermark == 1
    assert (await topic.delete_records(LATEST)).low_watermark == 3


@pytest.mark.parametrize("new_topic", ["classic", "coordinated"], indirect=True)
async def test_a_compacted_topic_needs_keys_and_refuses_delete_records(new_topic):
    """The other kinds cannot be compacted."""
    topic = await new_topic(cleanup_policy="compact")
    assert await error_of(topic, batch()) is ErrorCode.invalid_record
    assert (await topic.delete_records(0)).error_code is ErrorCode.policy_violation
