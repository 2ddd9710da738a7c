"""Apache Kafka with the plugin, two brokers: a new leader resumes where the other stopped."""

import asyncio
from collections.abc import Sequence

import pytest
from confluent_kafka import OFFSET_BEGINNING
from fixtures.apache_kafka.cluster import (
    KAFKA_GROUP,
    KafkaSuite,
    KafkaTopic,
    MakeKafkaTopic,
    tiered_configs,
)
from fixtures.apache_kafka.reads import remote_reads
from fixtures.apache_kafka.replicas import lead, move_to, reassign
from fixtures.clients.kafka_traffic import Record, assert_same, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.scrub import stored_objects

pytestmark = [pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]

CHECKPOINTS = (
    "replication-offset-checkpoint",
    "recovery-point-offset-checkpoint",
    ".kafka_cleanshutdown",
)


async def assert_all_there(topic: KafkaTopic, acked: Sequence[Record], partition: int = 0) -> None:
    """Every record from the log start is readable, and only the leader reads remote segments, each at least once."""
    remote = [each.start_offset for each in await topic.segments(partition)]
    async with remote_reads(topic, partition) as reads:
        found = await asyncio.to_thread(
            consume,
            topic.suite.bootstrap,
            topic.name,
            acked[-1].offset + 1,
            partition=partition,
            start=OFFSET_BEGINNING,
        )
        assert_same(found, acked)
        await reads.were({topic.leaders[partition]: remote})


async def test_a_partition_moves_to_another_broker_and_its_leader_continues_copying(
    kafka_topics: MakeKafkaTopic,
) -> None:
    """First expanded, then moved (ReassignReplicaExpandTest, ReassignReplicaMoveTest, SR-21, SR-28)."""
    topic = await kafka_topics(assignment=((1,),))
    acked = await topic.produce(records_of(3))
    await topic.until_offsets(local_start=2, tiered=1)
    await reassign(topic, {0: [2, 1]})
    await lead(topic, 2)
    acked += await topic.produce(records_of(1, seed=1))
    await topic.until_offsets(local_start=3, tiered=2)
    await assert_all_there(topic, acked)
    await reassign(topic, {0: [1]})
    await topic.until_led_by(1)
    acked += await topic.produce(records_of(1, seed=2))
    await topic.until_offsets(local_start=4, tiered=3)
    await assert_all_there(topic, acked)


async def test_only_a_deletion_takes_remote_data_and_never_that_of_a_new_topic_with_the_name(
    kafka_suite: KafkaSuite, kafka_topics: MakeKafkaTopic
) -> None:
    """The first topic's deletion is still deferred when the second is created, and the second loses
    its leader's replica.
    """
    first = await kafka_topics(assignment=((1,),))
    await first.produce(records_of(3))
    await first.until_offsets(local_start=2, tiered=1)
    second = KafkaTopic(kafka_suite, first.name, 1)

    async def has_new_id() -> bool:
        await second.refresh()
        return second.topic_id != first.topic_id

    with kafka_suite.paused("metadata"):
        await first.delete()
        await second.create_on(tiered_configs(), [[1]])
    await eventually(has_new_id)
    # A broker publishes the new metadata before it replaces the log.
    await second.until_offsets(end=0)
    acked = await second.produce(records_of(3, seed=1))
    await second.until_offsets(local_start=2, tiered=1)
    objects = stored_objects(kafka_suite, second.tip())
    await reassign(second, {0: [2]})
    await second.until_led_by(2)
    await first.until_gone()
    await assert_all_there(second, acked)
    assert stored_objects(kafka_suite, second.tip()) == objects != set()
    await second.delete()
    await second.until_gone()


async def test_partitions_shrink_to_the_other_broker(kafka_topics: MakeKafkaTopic) -> None:
    """ReassignReplicaShrinkTest."""
    topic = await kafka_topics(assignment=((1, 2), (2, 1)))
    acked = {partition: await topic.produce(records_of(3), partition) for partition in (0, 1)}
    for partition in (0, 1):
        await topic.until_offsets(partition, local_start=2, tiered=1)
    await reassign(topic, {0: [2], 1: [1]})
    for partition, leader in ((0, 2), (1, 1)):
        await topic.until_led_by(leader, partition)
        acked[partition] += await topic.produce(records_of(1, seed=1), partition)
        await topic.until_offsets(partition, local_start=3, tiered=2)
        await assert_all_there(topic, acked[partition], partition)


async def test_new_partitions_are_tiered_like_the_old_ones(kafka_topics: MakeKafkaTopic) -> None:
    """PartitionsExpandTest."""
    topic = await kafka_topics(assignment=((1, 2),))
    acked = {0: await topic.produce(records_of(3))}
    await topic.until_offsets(local_start=2, tiered=1)
    await topic.expand(3, [1, 2], [2, 1])
    for partition in (1, 2):
        acked[partition] = await topic.produce(records_of(3, seed=partition), partition)
    acked[0] += await topic.produce(records_of(3, seed=9))
    for partition, local_start in ((0, 5), (1, 2), (2, 2)):
        await topic.until_offsets(partition, local_start=local_start)
        await assert_all_there(topic, acked[partition], partition)


async def test_a_replica_in_another_directory_reads_and_copies(
    kafka_suite: KafkaSuite, kafka_topics: MakeKafkaTopic
) -> None:
    """AlterLogDirTest: the replica that leads is moved (SR-28)."""
    topic = await kafka_topics(assignment=((1, 2),))
    acked = await topic.produce(records_of(3))
    await topic.until_offsets(local_start=2, tiered=1)
    present = topic.folder().parent
    [other] = [each for each in kafka_suite.cluster.log_dirs(1) if each != present]
    await move_to(topic, 1, other)
    acked += await topic.produce(records_of(1, seed=1))
    await topic.until_offsets(local_start=3, tiered=2)
    await assert_all_there(topic, acked)


@pytest.mark.wide
async def test_restarted_brokers_with_lost_checkpoints_find_their_remote_part(
    kafka_suite: KafkaSuite, kafka_topics: MakeKafkaTopic
) -> None:
    """FetchFromLeaderWithCorruptedCheckpointTest, and the bounce of
    OffloadAndConsumeFromLeaderTest.

    Of a topic that no other broker has, records were deleted up to the middle of a remote segment:
    they stay deleted (SR-25).
    """
    topic = await kafka_topics(batches=1, assignment=((2, 1),))
    acked = await topic.produce(records_of(3))
    await topic.until_offsets(local_start=2, tiered=1)
    alone = await kafka_topics(batches=3, assignment=((2,),))
    kept = (await alone.produce(records_of(11)))[4:]
    await alone.until_offsets(local_start=9, tiered=8)
    await alone.delete_records(4)
    async with kafka_suite.stopped("kafka-2"):
        await topic.until_led_by(1)
        acked += await topic.produce(records_of(1, seed=1))
        await topic.until_offsets(local_start=3, tiered=2)
        for folder in kafka_suite.cluster.log_dirs(2):
            for name in CHECKPOINTS:
                (folder / name).unlink(missing_ok=True)
    await topic.refresh()
    await lead(topic, 2)
    acked += await topic.produce(records_of(1, seed=2))
    await topic.until_offsets(local_start=4, tiered=3)
    await assert_all_there(topic, acked)
    await alone.until_led_by(2)
    await alone.until_offsets(log_start=4, local_start=9, tiered=8, end=11)
    await alone.until_settled()
    assert [each.start_offset for each in await alone.segments()] == [3, 6]
    await assert_all_there(alone, kept)
    await alone.delete_records(10)
    await alone.until_settled()
    await assert_all_there(alone, kept[6:])
