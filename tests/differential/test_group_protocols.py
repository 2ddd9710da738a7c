"""Consumer groups (KIP-848) and share groups, compared with Apache Kafka."""

import itertools

import pytest
from aquifer_broker.protocol.versions import ApiKey
from fixtures.group_requests import (
    ACCEPT,
    REJECT,
    RELEASE,
    RENEW,
    heartbeat,
    set_configs,
    set_start_offset,
    share_request,
)
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.raw_batches import raw_batch

pytestmark = pytest.mark.xdist_group("differential")

# Kafka computes assignments in the background.
TIMING = ("member_epoch", "assignment")
MEMBER = "bWVtYmVyLW9mLWEtZ3JvdQ"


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
        member_epoch = 0

        async def assigned():
            nonlocal member_epoch
            response = await probe.ask(
                None,
                ApiKey.SHARE_GROUP_HEARTBEAT,
                1,
                **heartbeat(group, MEMBER, topic, member_epoch),
            )
            member_epoch = response.member_epoch
            return response.assignment.topic_partitions[0].topic_id

        topic_id = await eventually(assigned, interval_s=0.3)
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
