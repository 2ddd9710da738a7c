"""Limits of groups, offsets and transactions, as clients see them."""

import uuid
from dataclasses import replace

import pytest
from aquifer_broker.coordination.assigned import patterns
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import GroupOffset, NewTopic
from fixtures.api_requests import SECOND, error_codes, values_of
from fixtures.broker.cluster_steps import broker_epochs, coordinated_by
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

LONG = "g" * 2_401
MIB = 1 << 20


@pytest.fixture
async def ask(broker, cluster_metadata):
    await create(broker, cluster_metadata, "t")
    topic_id = uuid.UUID(bytes=broker.view.topic("t").topic_id.raw)
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:

        async def ask(api, version, **fields):
            return await wire.ask(api, version, values_of(api, topic_id) | fields)

        yield ask


async def create(broker, metadata, name):
    await metadata.create_topics([NewTopic(name=name, assignments={0: (1,), 1: (1,)})])
    await eventually(lambda: broker.view.topic(name))


def codes(response):
    return {code.name for code in error_codes(response)} - {"none"}


async def listed(ask):
    return {each.group_id for each in (await ask(ApiKey.LIST_GROUPS, 3)).groups}


def naming(group):
    """Fields that name the group in any API."""
    return {
        **dict.fromkeys(("group_id", "key"), group),
        **{name: [group] for name in ("groups_names", "group_ids", "coordinator_keys")},
    }


@pytest.mark.parametrize("group", [LONG, "é" * 1_201, "\0" * 1_194], ids=["ascii", "utf-8", "nul"])
async def test_every_api_refuses_a_long_group_id(ask, group):
    offsets = {"groups": [{"group_id": group, "topics": None}]}
    for api, version, fields in (
        (ApiKey.FIND_COORDINATOR, 3, {}),
        (ApiKey.FIND_COORDINATOR, 4, {}),
        (ApiKey.JOIN_GROUP, 3, {}),
        (ApiKey.SYNC_GROUP, 3, {}),
        (ApiKey.HEARTBEAT, 3, {}),
        (ApiKey.LEAVE_GROUP, 3, {}),
        (ApiKey.OFFSET_COMMIT, 8, {}),
        (ApiKey.OFFSET_FETCH, 7, {}),
        (ApiKey.OFFSET_FETCH, 8, offsets),
        (ApiKey.OFFSET_DELETE, 0, {}),
        (ApiKey.DESCRIBE_GROUPS, 5, {"groups": [group]}),
        (ApiKey.DELETE_GROUPS, 2, {}),
        (ApiKey.ADD_OFFSETS_TO_TXN, 3, {}),
        (ApiKey.TXN_OFFSET_COMMIT, 3, {}),
        (ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, {}),
        (ApiKey.CONSUMER_GROUP_DESCRIBE, 1, {}),
        (ApiKey.SHARE_GROUP_HEARTBEAT, 1, {}),
        (ApiKey.SHARE_GROUP_DESCRIBE, 1, {}),
        (ApiKey.SHARE_FETCH, 1, {}),
        (ApiKey.SHARE_ACKNOWLEDGE, 1, {"share_session_epoch": 1}),
        (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 0, offsets),
        (ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, {}),
        (ApiKey.DELETE_SHARE_GROUP_OFFSETS, 0, {}),
    ):
        response = await ask(api, version, **naming(group), **fields)
        assert codes(response) == {"invalid_group_id"}, api
    found = await ask(ApiKey.FIND_COORDINATOR, 3, key=group)
    assert "exceed the limit of 2,400" in found.error_message
    assert await listed(ask) == set()


async def test_a_stored_group_with_a_long_id_works_until_it_is_deleted(ask, cluster_metadata):
    coordination = coordinated_by(1, await broker_epochs(cluster_metadata))
    offset = GroupOffset(topic="t", partition=0, offset=3)
    await cluster_metadata.commit_offsets(LONG, [offset], coordination)
    fetched = await ask(ApiKey.OFFSET_FETCH, 7, group_id=LONG)
    assert fetched.topics[0].partitions[0].committed_offset == 3
    for api in (ApiKey.FIND_COORDINATOR, ApiKey.OFFSET_COMMIT, ApiKey.DELETE_GROUPS):
        assert codes(await ask(api, 2, **naming(LONG))) == set()
    assert codes(await ask(ApiKey.OFFSET_COMMIT, 2, group_id=LONG)) == {"invalid_group_id"}


async def test_refused_requests_create_no_group(ask, broker):
    name, protocol = "x" * 2_049, {"name": "range", "metadata": b""}
    join, beat = (ApiKey.JOIN_GROUP, 5), (ApiKey.CONSUMER_GROUP_HEARTBEAT, 1)
    for api, fields, code in (
        (join, {"group_instance_id": name}, "invalid_request"),
        (join, {"protocol_type": name}, "invalid_request"),
        (join, {"protocols": [protocol | {"name": name}]}, "invalid_request"),
        (join, {"protocols": [protocol] * 101}, "invalid_request"),
        (join, {"protocols": [protocol | {"metadata": bytes(4 * MIB + 1)}]}, "invalid_request"),
        (
            join,
            {"protocols": [protocol | {"metadata": bytes(4 * MIB)}] * 17},
            "group_max_size_reached",
        ),
        (join, {"session_timeout": SECOND * 0}, "invalid_session_timeout"),
        (beat, {"member_id": name}, "invalid_request"),
        (beat, {"instance_id": name}, "invalid_request"),
        (beat, {"rack_id": name}, "invalid_request"),
        (beat, {"subscribed_topic_names": [name]}, "invalid_request"),
        (beat, {"subscribed_topic_regex": "("}, "invalid_regular_expression"),
        (beat, {"subscribed_topic_regex": "a" * 16_385}, "invalid_regular_expression"),
        (beat, {"subscribed_topic_regex": "a{2}" * 201}, "invalid_regular_expression"),
        (beat, {"subscribed_topic_regex": ".{999}x" * 3}, "invalid_regular_expression"),
    ):
        assert codes(await ask(*api, **fields)) == {code}, list(fields)
    assert (await listed(ask), broker.groups.memory.used_bytes) == (set(), 0)


async def test_a_refused_classic_join_keeps_an_empty_consumer_group(ask, broker):
    for epoch in (0, -1):
        await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, group_id="g", member_epoch=epoch)
    assert codes(await ask(ApiKey.JOIN_GROUP, 3, session_timeout=SECOND * 0))
    assert broker.groups.loaded("g").state == "Empty"


async def test_a_regex_follows_new_and_deleted_topics(ask, broker, cluster_metadata):
    async def assigned_topics():
        regex = "(" * 5_000 + "u.*" + ")" * 5_000
        fields = {"subscribed_topic_names": [], "subscribed_topic_regex": regex}
        response = await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, **fields)
        return len(response.assignment.topic_partitions)

    assert await assigned_topics() == 0
    for count, name in enumerate(("u1", "u2"), 1):
        await create(broker, cluster_metadata, name)
        assert await assigned_topics() == count
    await cluster_metadata.delete_topics(["u1"])
    await eventually(lambda: not broker.view.topic("u1"))
    assert await assigned_topics() == 1


async def test_a_regex_that_matches_too_slowly_is_refused(
    ask, broker, cluster_metadata, monkeypatch
):
    monkeypatch.setattr(patterns, "REGEX_MATCHING", replace(patterns.REGEX_MATCHING, most=1))
    for number in range(1, 9):
        await create(broker, cluster_metadata, f"{3**150 + number:b}".translate({48: "a", 49: "b"}))
    regex = "(?:[ab]*a?){1000}" * 3 + "a[ab]{20}"
    response = await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, subscribed_topic_regex=regex)
    assert response.error_message.startswith("CPU time to match")


async def test_a_full_coordinator_serves_its_members_and_frees_what_leaves(ask, broker):
    memory, full = broker.groups.memory, {"group_max_size_reached"}
    joined = await ask(ApiKey.JOIN_GROUP, 3, group_id="classic")
    member = {"group_id": "classic", "member_id": joined.member_id, "generation_id": 1}
    assert not codes(await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, group_id="consumer"))
    memory.bound = replace(memory.bound, most=memory.used_bytes + 100)
    for api, version in (
        (ApiKey.JOIN_GROUP, 3),
        (ApiKey.CONSUMER_GROUP_HEARTBEAT, 1),
        (ApiKey.SHARE_GROUP_HEARTBEAT, 1),
        (ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0),
        (ApiKey.OFFSET_COMMIT, 8),
    ):
        assert codes(await ask(api, version, group_id="new")) == full, api
    assert codes(await ask(ApiKey.JOIN_GROUP, 5, group_id="classic")) == full
    for size_bytes, expected in ((101, full), (100, set())):
        assignments = [{"member_id": joined.member_id, "assignment": bytes(size_bytes)}]
        assert codes(await ask(ApiKey.SYNC_GROUP, 3, **member, assignments=assignments)) == expected
    assert not codes(await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, group_id="consumer"))
    assert await listed(ask) == {"classic", "consumer"}

    await ask(ApiKey.LEAVE_GROUP, 2, **member)
    await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, group_id="consumer", member_epoch=-1)
    assert not codes(await ask(ApiKey.DELETE_GROUPS, 2, groups_names=["classic", "consumer"]))
    assert memory.used_bytes == 0


async def test_repeats_are_answered_once(ask):
    await ask(ApiKey.OFFSET_COMMIT, 8)
    for api, version, asked, answered in (
        (ApiKey.FIND_COORDINATOR, 4, "coordinator_keys", "coordinators"),
        (ApiKey.DESCRIBE_GROUPS, 5, "groups", "groups"),
        (ApiKey.CONSUMER_GROUP_DESCRIBE, 1, "group_ids", "groups"),
        (ApiKey.SHARE_GROUP_DESCRIBE, 1, "group_ids", "groups"),
        (ApiKey.DESCRIBE_TRANSACTIONS, 0, "transactional_ids", "transaction_states"),
        (ApiKey.DELETE_GROUPS, 2, "groups_names", "results"),
    ):
        assert len(getattr(await ask(api, version, **{asked: ["a", "b"] * 50}), answered)) == 2
    groups = [
        {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [number] * 3}] * 3}
        for number in (0, 1, 0)
    ]
    [group] = (await ask(ApiKey.OFFSET_FETCH, 8, groups=groups)).groups
    assert [each.committed_offset for topic in group.topics for each in topic.partitions] == [5, -1]
    everything = [{"group_id": "g", "topics": None}] * 3
    for api, version in ((ApiKey.OFFSET_FETCH, 8), (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 0)):
        assert len((await ask(api, version, groups=everything)).groups) == 1


async def test_a_commit_is_stored_whole_or_not_at_all(start_broker, cluster_metadata):
    broker = await start_broker(offset_metadata_max_bytes=str(3 * MIB))
    await create(broker, cluster_metadata, "t")

    async def commit(*numbers):
        offset = {"committed_offset": 1, "committed_metadata": "x" * (2 * MIB)}
        topics = [{"name": "t", "partitions": [{"partition_index": n, **offset} for n in numbers]}]
        async with KafkaWire(broker.port("PLAINTEXT")) as wire:
            request = {"group_id": "g", "member_id": "", "topics": topics}
            return codes(await wire.ask(ApiKey.OFFSET_COMMIT, 8, request))

    assert await commit(0, 1) == {"invalid_commit_offset_size"}
    assert await cluster_metadata.list_groups() == []
    assert await commit(0, 0, 0) == set()


async def test_offset_delete_without_deletable_partitions_keeps_all_offsets(ask, cluster_metadata):
    await ask(ApiKey.OFFSET_COMMIT, 8)
    first = [{"partition_index": 0}]

    async def delete(*topics):
        response = await ask(ApiKey.OFFSET_DELETE, 0, group_id="g", topics=list(topics))
        assert await cluster_metadata.has_offsets("g")
        return codes(response)

    assert await delete() == await delete({"name": "t", "partitions": []}) == set()
    for name in ("\0", "t" * 250):
        assert await delete({"name": name, "partitions": first}) == {"unknown_topic_or_partition"}
    await ask(
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        1,
        group_id="g",
        subscribed_topic_names=[],
        subscribed_topic_regex="t",
    )
    assert await delete({"name": "t", "partitions": first}) == {"group_subscribed_to_topic"}


async def test_a_share_session_cannot_grow_without_limit(ask):
    async def fetch(epoch, numbers):
        partitions = [{"partition_index": n, "acknowledgement_batches": []} for n in numbers]
        topics = [{"topic_id": uuid.UUID(int=9), "partitions": partitions}]
        fields = {"topics": topics, "share_session_epoch": epoch, "max_records": 0}
        return (await ask(ApiKey.SHARE_FETCH, 1, **fields)).error_code.name

    assert await fetch(0, range(20_000)) == "none"
    assert await fetch(1, [20_000]) == "share_session_limit_reached"
    assert await fetch(1, [0]) == "none"
