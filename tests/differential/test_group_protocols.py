"""Consumer groups (KIP-848) and share groups, compared with Apache Kafka."""

import itertools

import pytest
from aquifer_broker.protocol.versions import ApiKey
from fixtures.broker.group_requests import (
    ACCEPT,
    REJECT,
    RELEASE,
    RENEW,
    heartbeat,
    set_configs,
    set_start_offset,
    share_request,
)
from fixtures.clients.wire_transactions import WireProducer
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.raw_batches import raw_batch

pytestmark = pytest.mark.xdist_group("differential")

# Kafka computes assignments in the background.
TIMING = ("member_epoch", "assignment")
MEMBER = "bWVtYmVyLW9mLWEtZ3JvdQ"


async def until_assigned(probe, api, group, topic):
    """Joins a group; returns the member epoch and the topic id."""
    epoch = 0

    async def assigned():
        nonlocal epoch
        response = await probe.ask(None, api, 1, **heartbeat(group, MEMBER, topic, epoch))
        epoch = response.member_epoch
        return epoch, response.assignment.topic_partitions[0].topic_id

    return await eventually(assigned, interval_s=0.3)


async def record_listings(probe, name):
    for types in ([], ["classic"], ["Consumer"], ["share"]):
        listed = await probe.ask(None, ApiKey.LIST_GROUPS, 5, states_filter=[], types_filter=types)
        own = tuple(each for each in listed.groups if each.group_id == name)
        probe.record(f"groups {types}", own, ignore=["group_state"])
    for types in ([], [2], [4], [16], [32, 32], [2, 3]):
        listed = await probe.ask(None, ApiKey.LIST_CONFIG_RESOURCES, 1, resource_types=types)
        probe.transcript[f"config resources {types}"] = {
            "error": listed.error_code,
            "types": sorted(
                each.resource_type for each in listed.config_resources if each.resource_name == name
            ),
        }


async def test_consumer_heartbeats(compare):
    async def scenario(probe):
        topic, group = await probe.topic(), await probe.group()
        for label, fields in {
            "join": {"instance_id": "i"},
            "empty group": {"group_id": ""},
            "empty member": {"member_id": ""},
            "no subscription": {"subscribed_topic_names": None},
            "no partitions": {"topic_partitions": None},
            "assignor": {"server_assignor": "other"},
            "regex": {"member_id": "n", "subscribed_topic_regex": "("},
            "future epoch": {"member_epoch": 99},
            "negative epoch": {"member_epoch": -3},
            "static leave without instance": {"member_epoch": -2},
            "unknown member": {"member_id": "n", "member_epoch": 1},
            "unknown group": {"group_id": "absent", "member_epoch": 1},
            "instance in use": {"member_id": "n", "instance_id": "i"},
            "fenced instance": {"member_id": "n", "instance_id": "i", "member_epoch": 1},
        }.items():
            await probe.ask(
                label,
                ApiKey.CONSUMER_GROUP_HEARTBEAT,
                1,
                ignore=TIMING,
                **heartbeat(group, "m", topic, **fields),
            )
        offset = {"partition_index": 0, "committed_offset": 1, "committed_metadata": ""}
        for member, epoch in (("m", 99), ("n", 1), ("", -1)):
            await probe.ask(
                f"commit {member}",
                ApiKey.OFFSET_COMMIT,
                9,
                group_id=group,
                member_id=member,
                generation_id_or_member_epoch=epoch,
                topics=[{"name": topic, "partitions": [offset]}],
            )
        await probe.ask(
            "as share", ApiKey.SHARE_GROUP_HEARTBEAT, 1, **heartbeat(group, MEMBER, topic)
        )
        await probe.ask(
            "as classic",
            ApiKey.DESCRIBE_GROUPS,
            6,
            groups=[group],
            include_authorized_operations=False,
        )
        await probe.ask("delete in use", ApiKey.DELETE_GROUPS, 2, groups_names=[group])
        await probe.ask(
            "leave", ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, **heartbeat(group, "m", topic, -1)
        )
        await probe.ask("delete", ApiKey.DELETE_GROUPS, 2, groups_names=[group])

    await compare(scenario, differs={"unknown group": ("group_id_not_found", "unknown_member_id")})


async def test_offset_commits_of_a_member(compare):
    async def scenario(probe):
        topic, group = await probe.topic(), await probe.group()
        producer = WireProducer(probe.port, probe.name, protocol=2)
        assert not await producer.init()
        epoch, _ = await until_assigned(probe, ApiKey.CONSUMER_GROUP_HEARTBEAT, group, topic)
        probe.transcript["transactional"] = {
            label: await producer.send_offset(
                group, topic, 1, member_id=member, generation_id=generation
            )
            for label, member, generation in (
                ("current", MEMBER, epoch),
                ("future epoch", MEMBER, 99),
                ("before joining", MEMBER, 0),
                ("no epoch", MEMBER, -1),
                ("unknown member", "n", epoch),
                ("no member", "", -1),
            )
        }
        assert not await producer.end(commit=True)
        offset = {"partition_index": 0, "committed_offset": 2, "committed_metadata": ""}
        for version in (8, 9):
            await probe.ask(
                f"plain v{version}",
                ApiKey.OFFSET_COMMIT,
                version,
                group_id=group,
                member_id=MEMBER,
                generation_id_or_member_epoch=epoch,
                topics=[{"name": topic, "partitions": [offset]}],
            )
        await record_listings(probe, group)

    await compare(scenario)


async def test_share_delivery(compare):
    async def scenario(probe):
        topic, group = await probe.topic(), await probe.group()
        await probe.produce(None, topic, raw_batch())
        for key, value in (
            ("share.auto.offset.reset", "none"),
            ("share.record.lock.duration.ms", "1"),
            ("unknown", "1"),
            ("share.auto.offset.reset", "earliest"),
        ):
            await probe.ask(
                f"{key}={value}",
                ApiKey.INCREMENTAL_ALTER_CONFIGS,
                1,
                **set_configs(group, **{key: value}),
            )
        _, topic_id = await until_assigned(probe, ApiKey.SHARE_GROUP_HEARTBEAT, group, topic)
        await record_listings(probe, group)
        fetch, acknowledge, epochs = ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE, itertools.count()
        async with KafkaWire(probe.port) as wire:
            for label, api, epoch, *acknowledgements in (
                ("no session", fetch, 3),
                ("acknowledge on open", fetch, 0, (0, 0, ACCEPT)),
                ("open by acknowledge", acknowledge, 0),
                ("first delivery", fetch, next(epochs)),
                ("wrong epoch", fetch, 9),
                ("reversed", acknowledge, next(epochs), (2, 1, ACCEPT)),
                ("unknown type", acknowledge, next(epochs), (0, 0, 9)),
                ("too few types", acknowledge, next(epochs), (0, 2, ACCEPT, ACCEPT)),
                ("undeclared renewal", acknowledge, next(epochs), (0, 0, RENEW)),
                ("not delivered", acknowledge, next(epochs), (0, 7, ACCEPT)),
                ("mixed", acknowledge, next(epochs), (0, 2, ACCEPT, RELEASE, REJECT)),
                ("not held", acknowledge, next(epochs), (1, 1, ACCEPT)),
                ("second delivery", fetch, next(epochs)),
                ("close", acknowledge, -1, (1, 1, ACCEPT)),
                ("closed", acknowledge, -1),
            ):
                response = await wire.ask(
                    api, 2, share_request(group, MEMBER, topic_id, epoch, *acknowledgements)
                )
                probe.record(label, response, ignore=["current_leader"])
        await probe.ask(
            "reset in use", ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, **set_start_offset(group, topic, 0)
        )
        for name in (group, "absent"):
            await probe.ask(
                f"delete offsets {name}",
                ApiKey.DELETE_SHARE_GROUP_OFFSETS,
                0,
                group_id=name,
                topics=[{"topic_name": topic}],
            )

    await compare(scenario)
