"""Every group API sees a classic group at its new coordinator."""

import itertools
import struct
import uuid
from datetime import timedelta

import pytest
from aquifer_broker.coordination.placement import coordinator_of
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.errors import UnavailableError
from fixtures.api_requests import error_codes, values_of
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

G = next(each for each in map("g{}".format, itertools.count()) if coordinator_of(each, (1, 2)) == 2)
SUBSCRIPTION = struct.pack(">hih", 0, 1, 1) + b"t" + struct.pack(">i", -1)


async def ask(node, api, version, **fields):
    values = values_of(api, uuid.UUID(int=1)) | {"group_id": G} | fields
    async with KafkaWire(node.port("PLAINTEXT")) as wire:
        return await wire.ask(api, version, values)


async def codes(*arguments, **fields):
    return {code.name for code in error_codes(await ask(*arguments, **fields))} - {"none"}


async def join(node, **fields):
    protocols = [{"name": "range", "metadata": SUBSCRIPTION}]
    joined = await ask(node, ApiKey.JOIN_GROUP, 3, protocols=protocols, **fields)
    member = {"member_id": joined.member_id, "generation_id": joined.generation_id}
    assignments = [{"member_id": joined.member_id, "assignment": b"mine"}]
    assert not await codes(node, ApiKey.SYNC_GROUP, 3, **member, assignments=assignments)
    return member


@pytest.fixture
async def first(start_broker, cluster_metadata):
    node = await start_broker(1)
    await cluster_metadata.create_topics([NewTopic(name="t", assignments={0: (1,)})])
    await eventually(lambda: node.view.topic("t"))
    return node


async def test_each_api_reads_the_stored_group(first, start_broker):
    member = await join(first, session_timeout=timedelta(minutes=10))
    node = await start_broker(2)
    await eventually(lambda: node.view.topic("t") and not node.services.placement.refusal(G))
    await eventually(lambda: first.services.placement.refusal(G))
    assert await codes(first, ApiKey.HEARTBEAT, 3, **member) == {"not_coordinator"}

    async def first_to_ask(call, *arguments, **fields):
        node.services.placement.registered_as(node.services.placement.coordination(G).broker_epoch)
        return await call(node, *arguments, **fields)

    [listed] = (await first_to_ask(ask, ApiKey.LIST_GROUPS, 5)).groups
    assert (listed.protocol_type, listed.group_state, listed.group_type) == (
        "consumer",
        "Stable",
        "classic",
    )
    [group] = (await first_to_ask(ask, ApiKey.DESCRIBE_GROUPS, 5, groups=[G])).groups
    assert [(e.member_id, e.member_metadata, e.member_assignment) for e in group.members] == [
        (member["member_id"], SUBSCRIPTION, b"mine")
    ]
    for api, version, fields, expected in (
        (ApiKey.HEARTBEAT, 3, member, set()),
        (ApiKey.OFFSET_COMMIT, 8, member | {"generation_id_or_member_epoch": 1}, set()),
        (ApiKey.OFFSET_COMMIT, 8, {}, {"unknown_member_id"}),
        (
            ApiKey.TXN_OFFSET_COMMIT,
            3,
            {"member_id": "x", "generation_id_or_member_epoch": 1},
            {"unknown_member_id"},
        ),
        (ApiKey.OFFSET_DELETE, 0, {}, {"group_subscribed_to_topic"}),
        (ApiKey.DELETE_GROUPS, 2, {"groups_names": [G]}, {"non_empty_group"}),
        (ApiKey.SHARE_GROUP_HEARTBEAT, 1, {}, {"group_id_not_found"}),
        (ApiKey.LEAVE_GROUP, 2, member, set()),
        (ApiKey.HEARTBEAT, 3, member, {"unknown_member_id"}),
        (ApiKey.DELETE_GROUPS, 2, {"groups_names": [G]}, set()),
    ):
        assert await first_to_ask(codes, api, version, **fields) == expected, api
    assert (await first_to_ask(ask, ApiKey.LIST_GROUPS, 5)).groups == ()


async def test_a_new_coordinator_loads_a_group_that_nobody_asks_for(first, start_broker):
    async with await start_broker(2, stop=True) as second:
        await eventually(
            lambda: first.services.placement.refusal(G) and not second.services.placement.refusal(G)
        )
        member = await join(second, session_timeout=timedelta(minutes=10))
    await eventually(lambda: first.groups.get(G))
    assert member["member_id"] in first.groups.get(G).members


async def test_a_heartbeat_succeeds_while_the_group_cannot_be_loaded(
    first, cluster_metadata, monkeypatch
):
    async def fail(_):
        raise UnavailableError("down")

    monkeypatch.setattr(cluster_metadata.group_states, "get", fail)
    assert await codes(first, ApiKey.HEARTBEAT, 3) == set()
    assert await codes(first, ApiKey.SYNC_GROUP, 3) == {"coordinator_load_in_progress"}
