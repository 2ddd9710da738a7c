"""Creating, extending and deleting topics."""

from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    STATELESS_FEATURE,
    NewPartitions,
    NewTopic,
    PartitionInfo,
    TopicResult,
)
from aquifer_core.errors import ErrorReason
from aquifer_core.ids import KafkaUuid
from fixtures.broker.cluster_steps import create, register, snapshot, stop, stored_topic


def replicas(result):
    return [each.replicas for each in result.topic.partitions]


async def test_a_topic_gets_the_defaults_and_exists_once(metadata):
    await register(metadata, 1)
    new = NewTopic(name="t", configs={"retention.ms": "5"})
    [tried] = await metadata.create_topics([new], validate_only=True)
    assert (tried.reason, tried.topic_id, replicas(tried)) == (None, None, [(1,)])

    made, again = await metadata.create_topics([new, new])
    topic = await stored_topic(metadata)
    assert made == TopicResult(name="t", topic_id=topic.topic_id, topic=topic)
    assert topic.partitions == (PartitionInfo(partition=0, replicas=(1,), isr=(1,), leader=1),)
    assert topic.configs == new.configs
    assert (again.reason, again.topic_id) == (ErrorReason.TOPIC_ALREADY_EXISTS, topic.topic_id)
    assert again.message == "Topic 't' already exists."


async def test_the_highest_defaults_apply_and_are_certain_only_if_all_brokers_state_theirs(
    metadata,
):
    keys = ("num.partitions", "default.replication.factor")
    assert await metadata.creation_defaults() == {}
    await register(metadata, 1, topic_defaults=dict(zip(keys, "31", strict=True)))
    await register(metadata, 2, topic_defaults=dict(zip(keys, "12", strict=True)))
    assert await metadata.creation_defaults() == dict(zip(keys, (3, 2), strict=True))

    await register(metadata, 3, topic_defaults={})
    assert await metadata.creation_defaults() == {}
    [made] = await metadata.create_topics([NewTopic(name="t")])
    assert list(map(len, replicas(made))) == [2, 2, 2]


async def test_placement_continues_round_the_live_brokers_and_spans_racks(metadata):
    await register(metadata, 2, 1, rack="a")
    await register(metadata, 3, 4, rack="b")
    await stop(metadata, 4)
    first, second = await metadata.create_topics(
        [NewTopic(name=name, num_partitions=2, replication_factor=2) for name in "tu"]
    )
    assert replicas(first) + replicas(second) == [(1, 3), (3, 2), (2, 3), (1, 3)]
    [grown] = await metadata.create_partitions([NewPartitions(name="t", total_count=3)])
    assert replicas(grown) == [(1, 3), (3, 2), (3, 1)]
    assert grown.topic == await stored_topic(metadata)


async def test_stopped_brokers_take_assigned_replicas_but_do_not_lead(metadata):
    await register(metadata, 1, 2, 3)
    await stop(metadata, 2, 3)
    topic = await create(metadata, (2, 1), (2, 3))
    assert [(p.leader, p.isr) for p in topic.partitions] == [(1, (1,)), (NO_LEADER, (2, 3))]


async def test_a_topic_under_a_given_id_waits_for_its_logs_to_be_compared(metadata):
    await register(metadata, 1, 2)
    topic_id = KafkaUuid.random()
    made, other = await metadata.create_topics(
        [NewTopic(name=name, assignments={0: (1, 2)}, topic_id=topic_id) for name in "tu"]
    )
    [state] = made.topic.partitions
    assert made.topic_id == topic_id
    assert (state.leader, state.isr, state.last_known_isr) == (NO_LEADER, (), (1, 2))
    assert other.reason is ErrorReason.TOPIC_ALREADY_EXISTS


async def test_invalid_topics_are_refused_one_by_one(metadata):
    await register(metadata, 1, 2)
    await register(metadata, 3, features=(STATELESS_FEATURE,))
    cases = [
        (None, {"name": "a.b"}),
        *((ErrorReason.INVALID_TOPIC, {"name": name}) for name in ("a_b", "", "..", "a b")),
        (ErrorReason.INVALID_PARTITIONS, {"num_partitions": 0}),
        (ErrorReason.INVALID_PARTITIONS, {"num_partitions": 10_001}),
        (ErrorReason.INVALID_PARTITIONS, {"assignments": {1: (1,)}}),
        (ErrorReason.INVALID_PARTITIONS, {"assignments": {0: (1,)}, "num_partitions": 2}),
        (ErrorReason.INVALID_REPLICATION_FACTOR, {"replication_factor": 0}),
        (ErrorReason.INVALID_REPLICATION_FACTOR, {"replication_factor": 4}),
        *(
            (ErrorReason.INVALID_REPLICATION_FACTOR, {"assignments": each})
            for each in ({0: (9,)}, {0: (1, 1)}, {0: (1,), 1: (1, 2)}, {0: (1, 3)})
        ),
        (ErrorReason.INVALID_CONFIGURATION, {"configs": {"no.such.key": "1"}}),
        (ErrorReason.INVALID_CONFIGURATION, {"configs": {"retention.ms": "soon"}}),
    ]
    topics = [NewTopic(**{"name": "t", **fields}) for _, fields in cases]
    results = await metadata.create_topics(topics)
    assert [each.reason for each in results] == [reason for reason, _ in cases]
    assert [each.name for each in results] == [each.name for each in topics]
    assert [each.name for each in (await snapshot(metadata)).topics] == ["a.b"]


async def test_partitions_are_added_where_assigned_and_never_removed(metadata):
    await register(metadata, 1, 2)
    await create(metadata, (1,))
    cases = [
        (ErrorReason.TOPIC_NOT_FOUND, "missing", 2, {}),
        (ErrorReason.INVALID_PARTITIONS, "t", 1, {}),
        (ErrorReason.INVALID_PARTITIONS, "t", 10_001, {}),
        (ErrorReason.INVALID_PARTITIONS, "t", 3, {1: (2,)}),
        (ErrorReason.INVALID_PARTITIONS, "t", 2, {2: (2,)}),
        (ErrorReason.INVALID_REPLICATION_FACTOR, "t", 2, {1: (9,)}),
        (None, "t", 3, {1: (2,), 2: (2,)}),
    ]
    asked = [NewPartitions(name=n, total_count=count, assignments=a) for _, n, count, a in cases]
    for validate_only in (True, False):
        results = await metadata.create_partitions(asked, validate_only=validate_only)
        assert [each.reason for each in results] == [case[0] for case in cases]
        assert replicas(results[-1]) == [(1,), (2,), (2,)]
    assert await stored_topic(metadata) == results[-1].topic


async def test_topics_are_deleted_by_name_or_id_and_return_under_a_new_id(metadata):
    await register(metadata, 1)
    a, b, kept = [await create(metadata, (1,), name=name) for name in "abc"]
    results = await metadata.delete_topics(["a", "missing"], [b.topic_id, a.topic_id])
    assert [(each.name, each.topic_id, each.reason) for each in results] == [
        ("a", a.topic_id, None),
        ("missing", None, ErrorReason.TOPIC_NOT_FOUND),
        ("b", b.topic_id, None),
        ("", a.topic_id, ErrorReason.TOPIC_NOT_FOUND),
    ]
    assert (await snapshot(metadata)).topics == (kept,)
    assert (await create(metadata, (1,), name="a")).topic_id != a.topic_id
