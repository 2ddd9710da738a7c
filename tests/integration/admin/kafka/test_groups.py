"""`aquifer groups` against broker nodes."""

import json

import pytest
from aquifer_broker.protocol.entities import to_uuid
from aquifer_broker.protocol.versions import ApiKey
from confluent_kafka import Consumer
from fixtures.broker.group_requests import ACCEPT, heartbeat, share_request
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import create_topic, in_thread, poll_messages, produce
from fixtures.kafka_wire import KafkaWire


@pytest.fixture
async def aquifer(piped_command, broker):
    """The topic `t` has one partition with ten records."""
    await in_thread(create_topic, bootstrap(broker), "t")
    await in_thread(produce, bootstrap(broker), "t", [b"%d" % each for each in range(10)])
    piped_command.environment["AQUIFER_ADMIN_BOOTSTRAP"] = bootstrap(broker)
    return piped_command


async def place(aquifer, group):
    [row] = (await aquifer.json("groups", "describe", group))["partitions"]
    return row["offset"], row["lag"]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
async def test_a_group_is_described_and_reset_once_it_is_empty(aquifer, broker, protocol):
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap(broker),
            "group.id": "g",
            "client.id": "billing",
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe(["t"])
    try:
        *_, last = await in_thread(poll_messages, consumer, 3)
        await in_thread(lambda: consumer.commit(last, asynchronous=False))
        described = await aquifer.json("groups", "describe", "g")
        assert "has members" in await aquifer.error(
            "groups", "reset", "g", "--to-latest", "--apply"
        )
        assert "has members" in await aquifer.error("consume", "t", "--group", "g")
    finally:
        await in_thread(consumer.close)
    [member], [row] = described.pop("members"), described.pop("partitions")
    assert described == {
        "group": "g",
        "type": protocol,
        "state": "Stable",
        "member_count": 1,
        "lag": 7,
        "topics": ["t"],
        "errors": [],
    }
    assert (member["host"], member["partitions"]) == ("127.0.0.1", {"t": [0]})
    assert row == {
        "topic": "t",
        "partition": 0,
        "offset": 3,
        "log_start_offset": 0,
        "log_end_offset": 10,
        "lag": 7,
        "clients": ["billing"],
        "member_ids": [member["member_id"]],
    }
    await aquifer.out("groups", "reset", "g", "--shift-by", -2, "--apply")
    assert await place(aquifer, "g") == (1, 9)


async def test_a_dry_run_changes_nothing(aquifer):
    assert "--create" in await aquifer.error("groups", "reset", "g", "--to-latest", "--apply")
    assert "does not exist" in await aquifer.error("groups", "describe", "g")
    await aquifer.out("consume", "t", "--group", "g", "--count", 4)
    for target, offset, is_clamped in [
        (["--to-earliest"], 0, False),
        (["--to-offset", 99], 10, True),
        (["--to-time", "2020-01-01"], 0, False),
        (["--to-time", "2100-01-01"], 10, False),
    ]:
        plan = await aquifer.json("groups", "reset", "g", *target)
        [row] = plan["partitions"]
        assert (plan["applied"], row["new_offset"], row["is_clamped"]) == (
            False,
            offset,
            is_clamped,
        )
    assert await place(aquifer, "g") == (4, 6)


async def test_the_lag_of_a_share_group_omits_finished_records(aquifer, broker):
    create = ("--create", "share", "--topic", "t", "--apply")
    await aquifer.out("groups", "reset", "jobs", "--to-offset", 2, *create)
    assert "share group" in await aquifer.error("consume", "t", "--group", "jobs")
    topic_id = to_uuid(broker.view.topic("t").topic_id)
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("jobs", "m", "t"))
        await wire.ask(ApiKey.SHARE_FETCH, 1, share_request("jobs", "m", topic_id, 0))
        accept = share_request("jobs", "m", topic_id, 1, (2, 2, ACCEPT), (5, 7, ACCEPT))
        await wire.ask(ApiKey.SHARE_ACKNOWLEDGE, 1, accept)
        assert await place(aquifer, "jobs") == (3, 4)
        [listed] = (await aquifer.json("groups", "list", "--topic", "t"))["groups"]
        assert (listed["type"], listed["member_count"], listed["lag"]) == ("share", 1, 4)
        await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("jobs", "m", "t", -1))
    await aquifer.out("groups", "reset", "jobs", "--to-earliest", "--apply")
    assert await place(aquifer, "jobs") == (0, 10)


async def test_a_long_id_with_control_characters_fits_the_table(aquifer):
    group = "\x1b[2J" + "注" * 100
    await aquifer.out("consume", "t", "--group", group)
    for arguments in (["list"], ["describe", group]):
        lines = (await aquifer.out("groups", *arguments)).decode().splitlines()
        assert all(line.isprintable() and len(line) + line.count("注") <= 120 for line in lines)
        assert "".join(lines).count("注") == 100
    assert json.dumps(group).encode() in await aquifer.out("groups", "list", "--json")
