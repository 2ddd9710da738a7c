"""The transaction that replaces segments, through the service."""

import asyncio
from dataclasses import replace

import builders
import psycopg
import pytest
from aquifer.common.v1.health_pb2 import Gap
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.audit_service_pb2 import AcceptGapsRequest, ReviseGapsRequest
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.capabilities.segment_replacement import Replacement
from aquifer_core.errors import (
    ConcurrentUpdateError,
    InvalidRequestError,
    InvalidStateTransitionError,
    OffsetOutOfRangeError,
    PreconditionError,
    StaleLeaderEpochError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RetentionPolicy
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.remote_log import write_statements
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_rpc.client.calls import call_unary
from contract.remote_log_metadata.steps import brought_to, found
from fixtures.faults.wrong_clocks import ShiftedClock
from fixtures.metadata.cluster_calls import create, register
from sqlalchemy.ext.asyncio import AsyncConnection

STARTED, FINISHED, DELETING, DELETED = RemoteLogSegmentState
DAY_MS = 86_400_000
FEATURES = ["replication", "coordinated-topics", "coordinated-compaction"]
COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}


class Partition:
    """It has the segments 0-9, 10-19 and 20-29; leader epoch 1 starts at offset 15."""

    def __init__(self, metadata, stub, dsn):
        self.metadata, self.stub, self._dsn = metadata, stub, dsn

    async def fill(self, tip):
        self.tip = tip
        self.inputs = [
            await brought_to(self.metadata, builders.remote_segment(tip, first, first + 9, epochs))
            for first, epochs in ((0, {0: 0}), (10, {0: 10, 1: 15}), (20, {1: 20}))
        ]

    def replacement(self, first=0, last=29, epochs=None, inputs=None, **fields):
        output = builders.remote_segment(
            self.tip, first, last, epochs or {0: first, 1: 15}, rewrite=SegmentRewrite(merges=1)
        )
        ids = [each.segment_id.id for each in (self.inputs if inputs is None else inputs)]
        return Replacement(output=output, input_ids=ids, **{"leader_epoch": 1} | fields)

    async def begun(self, *arguments, **fields):
        replacement = self.replacement(*arguments, **fields)
        return replacement.at(await self.metadata.begin_replacement(replacement))

    async def commit(self, replacement, keep_ms=0):
        await self.metadata.commit_replacement(replacement, keep_inputs_ms=keep_ms)

    async def states(self):
        return {
            each.segment_id: each.state
            async for each in self.metadata.list_remote_log_segments(self.tip)
        }

    async def served(self):
        return {
            await found(self.metadata, self.tip, int(each >= 15), each) for each in range(0, 30, 5)
        }

    async def move(self, segment, state, reason=""):
        update = RemoteLogSegmentMetadataUpdate(
            segment_id=segment.segment_id,
            event_timestamp_ms=1,
            state=state,
            broker_id=1,
            reason=reason,
        )
        await self.metadata.update_remote_log_segment_metadata(update)

    async def alter(self, key, value):
        change = pb.ConfigChange(key=key, value=value, operation=pb.CONFIG_OPERATION_SET)
        request = pb.AlterConfigsRequest(
            resource_type=pb.CONFIG_RESOURCE_TYPE_TOPIC, resource_name="t", changes=[change]
        )
        await call_unary(self.stub.AlterConfigs, request)

    async def delete_topic(self):
        await call_unary(self.stub.DeleteTopics, pb.DeleteTopicsRequest(names=["t"]))

    async def obstacle(self):
        return await self.metadata.replacement_obstacle(self.tip, compacts=False)

    async def sql(self, statement):
        async with await psycopg.AsyncConnection.connect(self._dsn) as connection:
            await connection.execute(statement)


@pytest.fixture
async def partition(metadata_server, cluster_stub, metadata_dsn):
    metadata = GrpcRemoteLogMetadataManager()
    await metadata.configure({"endpoints": f"127.0.0.1:{metadata_server.port}"})
    await register(cluster_stub, 1, features=FEATURES)
    made, topic_id = Partition(metadata, cluster_stub, metadata_dsn), KafkaUuid.random()
    configs = COORDINATED | {"cleanup.policy": "compact"}
    assert not (
        await create(cluster_stub, "t", topic_id=str(topic_id), configs=configs)
    ).error_reason
    await made.fill(TopicIdPartition(topic_id, "t", 0))
    yield made
    await metadata.close()


async def test_deleted_inputs_leave_the_history_after_days(partition, metadata_database):
    clock, tip, history = ShiftedClock(), partition.tip, partition.metadata.segment_history
    sql = PostgresRemoteLogMetadataManager(
        metadata_database, ChangeSignal(metadata_database), clock=clock, trace_id=str, prune_batch=4
    )
    tiered = builders.remote_segment(builders.topic_id_partition(), 0, 9)
    await brought_to(partition.metadata, tiered, DELETED)
    replacement, (*gone, stuck) = await partition.begun(), partition.inputs
    await partition.commit(replacement)
    merged_ms = (await history(stuck.segment_id))[-1].timestamp_ms
    await partition.move(stuck, DELETING, "another attempt")
    for segment in gone:
        await partition.move(segment, DELETED)
    for offset in (1, 2):
        await partition.metadata.update_earliest_log_offset(tip, offset, 1)
    clock.shift_ms = 2 * DAY_MS
    assert await sql.pruning.prune() == 0
    clock.shift_ms = 4 * DAY_MS
    assert [await sql.pruning.prune() for _ in range(2)] == [2 * 4 + 1, 0]
    segments = (*gone, stuck, replacement.output, tiered)
    assert [len(await history(each.segment_id)) for each in segments] == [0, 0, 4, 2, 4]
    assert (await sql.recorded_log_start(tip)).leader_epoch == 1
    with pytest.raises(OffsetOutOfRangeError):
        await anext(sql.past.segments_at(tip, merged_ms))
    assert len([each async for each in sql.past.segments_at(tip, clock.now_ms())]) == 2
    await partition.move(stuck, DELETED)
    assert await sql.pruning.prune() == 5


async def test_the_statements_of_a_commit_do_not_grow_with_its_inputs(partition, monkeypatch):
    replacement, seen, execute = await partition.begun(), [], AsyncConnection.execute
    monkeypatch.setattr(
        AsyncConnection,
        "execute",
        lambda own, statement, *rest, **options: (
            seen.append(statement) or execute(own, statement, *rest, **options)
        ),
    )
    await partition.commit(replacement)
    counted = (
        write_statements.TAKE_PARTITION.statement,
        write_statements.UPDATE,
        write_statements.START_DELETIONS,
    )
    assert [sum(each is statement for each in seen) for statement in counted] == [2, 1, 1]


async def test_readers_see_the_inputs_or_the_output_and_every_step_can_be_repeated(partition):
    old = {each.segment_id for each in partition.inputs}
    replacement = await partition.begun()
    assert (
        await partition.metadata.begin_replacement(replacement)
        == replacement.output.generation
        == 1
    )
    assert await partition.served() == old
    new = replacement.output.segment_id

    async def watch():
        while (states := await partition.states())[new] is STARTED:
            assert {states[each] for each in old} == {FINISHED}
        assert states == dict.fromkeys(old, DELETING) | {new: FINISHED}

    await asyncio.gather(watch(), partition.commit(replacement), partition.commit(replacement))

    assert await partition.served() == {new}
    by_time = await partition.metadata.find_segment_for_timestamp(
        partition.tip, {0: 0, 1: 15}, 0, 12
    )
    assert by_time == replace(replacement.output, state=FINISHED)
    with pytest.raises(InvalidStateTransitionError):
        await partition.move(replacement.output, DELETING, "copy failed")
    await partition.move(replacement.output, DELETING)
    assert await partition.served() == {None}
    await partition.commit(replacement)
    assert await partition.served() == {None}


async def test_retention_leaves_the_inputs_for_the_grace_period(partition):
    async def deletable():
        policy = RetentionPolicy(
            retention_ms=-1, retention_bytes=-1, log_start_offset=0, log_end_offset=99
        )
        plan = await partition.metadata.list_retention_candidates(
            partition.tip, {0: 0, 1: 15}, policy, 2**62
        )
        return {each.metadata.segment_id for each in plan.candidates}

    await partition.commit(await partition.begun(), keep_ms=3_600_000)
    assert await deletable() == set()
    await partition.sql("UPDATE remote_log_segment SET kept_until = kept_until - interval '1 hour'")
    assert await deletable() == {each.segment_id for each in partition.inputs}


WRONG_OUTPUTS = [
    (0, 29, None, (0, 2), ConcurrentUpdateError),
    (0, 19, None, (0, 1, 2), ConcurrentUpdateError),
    (0, 25, None, (0, 1, 2), InvalidRequestError),
    (0, 39, None, (0, 1, 2), InvalidRequestError),
    (5, 29, None, (0, 1, 2), InvalidRequestError),
    (0, 29, {0: 0}, (0, 1, 2), InvalidRequestError),
    (0, 29, {0: 0, 1: 16}, (0, 1, 2), InvalidRequestError),
    (40, 49, {1: 40}, (), InvalidRequestError),
]


async def test_an_output_that_is_not_exactly_its_inputs_is_refused(partition):
    before = await partition.states()
    for first, last, epochs, inputs, error in WRONG_OUTPUTS:
        with pytest.raises(error):
            await partition.begun(first, last, epochs, [partition.inputs[each] for each in inputs])
        assert await partition.states() == before, (first, last, epochs, inputs)


async def test_inputs_with_a_gap_are_refused(partition):
    await partition.move(partition.inputs.pop(1), DELETING)
    with pytest.raises(InvalidRequestError, match="gap"):
        await partition.begun()


CHANGES = {
    "input expired": (lambda p, _: p.move(p.inputs[0], DELETING), ConcurrentUpdateError),
    "overlapping copy": (
        lambda p, _: brought_to(p.metadata, builders.remote_segment(p.tip, 25, 35, {1: 25})),
        ConcurrentUpdateError,
    ),
    "rolled back": (
        lambda p, begun: p.move(begun.output, DELETING, "copy failed"),
        ConcurrentUpdateError,
    ),
    "second manager": (lambda p, _: p.begun(20, 29, {1: 20}, p.inputs[2:]), ConcurrentUpdateError),
    "new leader": (
        lambda p, _: p.metadata.on_partition_leadership_changes({p.tip: 2}, []),
        StaleLeaderEpochError,
    ),
    "paused": (lambda p, _: p.metadata.pause_tasks(["t"]), PreconditionError),
    "partition paused": (lambda p, _: p.metadata.pause_tasks([p.tip]), PreconditionError),
    "recovered": (lambda p, _: p.alter("aquifer.expiration.paused", "true"), PreconditionError),
    "policy changed": (lambda p, _: p.alter("cleanup.policy", "delete"), PreconditionError),
    "topic deleted": (lambda p, _: p.delete_topic(), PreconditionError),
}


@pytest.mark.parametrize("name", CHANGES)
async def test_a_commit_changes_nothing_after(partition, name):
    change, error = CHANGES[name]
    begun = await partition.begun(compacts=True)
    await change(partition, begun)
    before = await partition.states()
    with pytest.raises(error):
        await partition.commit(begun)
    assert await partition.states() == before


async def test_segments_of_apache_kafka_and_of_classic_topics_are_never_replaced(partition):
    classic = await create(partition.stub, "classic", configs={"remote.storage.enable": "true"})
    for tip in (
        builders.topic_id_partition(),
        TopicIdPartition(KafkaUuid.parse(classic.topic_id), "classic", 0),
    ):
        await partition.fill(tip)
        with pytest.raises(PreconditionError, match="not a diskless topic"):
            await partition.begun()


async def test_a_rebuild_that_adds_an_output_retires_its_inputs_and_continues_its_generation(
    partition,
):
    stored = await brought_to(partition.metadata, partition.replacement().at(41).output)
    assert await partition.states() == {each.segment_id: DELETING for each in partition.inputs} | {
        stored.segment_id: FINISHED
    }
    assert (await partition.begun(inputs=[stored])).output.generation == 42


async def test_a_compacted_topic_that_returns_without_its_policy_deletes_nothing(partition):
    begun = partition.replacement(compacts=True)
    begun = replace(begun, output=replace(begun.output, rewrite=SegmentRewrite(compacted_below=30)))
    await partition.commit(begun.at(await partition.metadata.begin_replacement(begun)))
    await partition.delete_topic()
    configs = COORDINATED | {"retention.ms": "1000"}
    back = await create(partition.stub, "t", topic_id=str(partition.tip.topic_id), configs=configs)
    assert back.topic.configs["aquifer.expiration.paused"] == "true"


async def test_nothing_is_compacted_while_a_gap_is_not_accepted(partition, metadata_channel):
    audit, topic_id = AuditServiceStub(metadata_channel), str(partition.tip.topic_id)

    def gap(start, end):
        return [Gap(partition=0, start_offset=start, end_offset=end)]

    async def revise(**fields):
        await call_unary(audit.ReviseGaps, ReviseGapsRequest(topic_id=topic_id, **fields))

    async def obstacle():
        return await partition.metadata.replacement_obstacle(partition.tip, compacts=True)

    assert not await obstacle()
    await revise(lost=gap(20, 30))
    await revise(found=gap(20, 25))
    assert "offset 25 is missing" in await obstacle()
    await revise(found=gap(0, 99))
    assert not await obstacle()
    with pytest.raises(InvalidRequestError):
        await revise(lost=gap(5, 5))

    await partition.move(partition.inputs[1], DELETING)
    with pytest.raises(PreconditionError, match="offset 10 is missing"):
        await partition.begun(20, 29, {1: 20}, partition.inputs[2:], compacts=True)
    assert not await partition.obstacle()
    await call_unary(audit.AcceptGaps, AcceptGapsRequest(topic_id=topic_id, gaps=gap(10, 20)))
    await revise(found=gap(10, 20))
    assert not await obstacle()
