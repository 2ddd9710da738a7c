"""A promotion moves all that the clients need, and `verify` fails for whatever stays behind."""

import asyncio

import pytest
from aquifer_manager.adapters.links.copiers import Copiers
from aquifer_manager.adapters.links.promotion import Promotion
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.linked_pair import AUTHORIZED

pytestmark = pytest.mark.wide

PROMOTE = "aquifer link promote old"
ON_WORD = f"{PROMOTE} --clients-stopped"
VERIFY = "aquifer link verify old"


async def copied(pair, *others, **configs):
    for name in ("t", *others):
        await pair.create(name, **configs)
    await pair.write(b"0", b"1")
    link = (await pair.link("--topics t"))["links"][0]
    await pair.until_copied(2)
    return link


def commit(bootstrap, offset, metadata):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "app"})
    consumer.commit(offsets=[TopicPartition("t", 0, offset, metadata)], asynchronous=False)
    consumer.close()


async def open_items(pair, options=""):
    done = await pair.target.run(f"{PROMOTE} {options} --dry-run --json")
    return done.document["checklist"]


@pytest.mark.parametrize("other", ["app-store-changelog", "read.too", "written-too"])
async def test_a_topic_that_a_moved_client_needs_is_named_with_the_option_that_adds_it(
    linked_pair, other
):
    pair, target = linked_pair, linked_pair.target
    await copied(pair, other, "unrelated")
    await pair.theirs().commit("app", 1)
    if other == "read.too":
        await pair.theirs(other).commit("app", 0)
    if other == "written-too":
        producer = Producer(
            {"bootstrap.servers": pair.source.bootstrap, "enable.idempotence": True}
        )
        for name in ("t", other):
            producer.produce(name, b"2")
        assert not await in_thread(producer.flush, 60)

    [item] = await open_items(pair)
    assert (item["kind"], item["text"].endswith(f": {other}")) == ("topics", True), item
    await pair.until_status(lambda link: link["checklist"] == [item])
    assert (await target.json(VERIFY, 1))["checklist"] == [item]
    await target.follow(item["remedy"])
    await pair.until_status(lambda link: len(link["topics"]) == 2)

    [item] = await open_items(pair, "t")
    assert item["remedy"].startswith("promote them too")
    assert {row["topic"] for row in (await target.json(ON_WORD))["topics"]} == {"t", other}


async def test_a_stricter_broker_setting_is_an_item_from_the_start(linked_pair):
    pair = linked_pair
    await pair.source.stop(1)
    await pair.source.start(
        1,
        **AUTHORIZED,
        **{"transaction.max.timeout.ms": "3600000", "offsets.retention.minutes": "1"},
    )

    link = await copied(pair)

    texts = [item["text"] for item in link["checklist"] if item["kind"] == "settings"]
    assert texts == ["transaction.max.timeout.ms is 900000 here, and 3600000 at the source"]
    await pair.until_blocked("", "transaction.max.timeout.ms")
    await pair.target.json(f"{ON_WORD} --accept settings --accept groups")


async def test_a_default_for_remote_segments_does_not_shorten_a_topics_retention(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await target.stop("broker-1")
    defaults = {"remote.log.retention.minutes": "1", "remote.log.retention.bytes": "1"}
    await target.start_broker(1, AUTHORIZED | defaults)
    await copied(pair, retention_ms="-1")

    await target.json(ON_WORD)

    [topic] = (await target.snapshot()).topics
    assert [int(topic.configs[key]) for key in defaults] == [2**31 - 1, 2**63 - 1]
    await target.json(VERIFY)


@pytest.mark.parametrize("option", ["--clients-stopped", "--fence"])
async def test_a_record_after_the_word_or_past_the_fence_ends_the_promotion(
    linked_pair, monkeypatch, option
):
    """The test's clients are super users."""
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.run(
        f"aquifer acls create --principal User:alice --topic t --producer --bootstrap {pair.source.bootstrap}"
    )
    late_writes, has_written = Promotion._late_writes, asyncio.Event()

    async def write_after_first_look(*arguments):
        found = await late_writes(*arguments)
        if not has_written.is_set():
            has_written.set()
            await pair.write(b"2")
        return found

    monkeypatch.setattr(Promotion, "_late_writes", write_after_first_look)
    done = await target.json(f"{PROMOTE} {option}", 1)

    assert (done["outcome"], done["checklist"][0]["kind"]) == ("unchanged", "producers")
    await target.json(f"{PROMOTE} {option}")
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"1", b"2"]


async def test_catching_up_decides_nothing_and_gives_way_to_a_promotion(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.json("aquifer link alter old --delay 1h")
    await pair.write(b"2")

    [row] = (await target.json("aquifer link catch-up old"))["topics"]
    assert (row["state"], row["copied_offsets"]) == ("copying", 3)
    following = asyncio.create_task(target.json("aquifer link catch-up old --for 1h"))
    await pair.write(b"3")
    await pair.until_copied(4)
    await target.json(f"{PROMOTE} --clients-stopped")
    assert (await following)["ok"]


async def test_an_operators_own_denial_is_copied_and_never_lifted(linked_pair):
    pair, target = linked_pair, linked_pair.target
    denial = AclBinding(
        ResourceType.TOPIC,
        "t",
        ResourcePatternType.LITERAL,
        "User:*",
        "*",
        AclOperation.WRITE,
        AclPermissionType.DENY,
    )
    await pair.at_source(lambda admin: admin.create_acls([denial]))
    await copied(pair)

    assert (await target.json("aquifer link unfence old"))["unfenced_topics"] == []
    await pair.until_blocked("", "denies everyone to write to: t")
    await target.json(f"{PROMOTE} --fence --accept acls")

    for option in ("", f"--bootstrap {pair.source.bootstrap}"):
        assert [
            acl["permission"] for acl in (await target.json(f"aquifer acls list {option}"))["acls"]
        ] == ["deny"]


async def test_the_links_fence_stays_at_the_source(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.run(
        f"aquifer acls create --principal User:alice --topic t --producer --bootstrap {pair.source.bootstrap}"
    )

    await target.json(f"{PROMOTE} --fence")

    assert {acl["permission"] for acl in (await target.json("aquifer acls list"))["acls"]} == {
        "allow"
    }
    await target.json(VERIFY)


async def test_verify_fails_after_a_promotion_for_all_that_only_the_source_has(linked_pair):
    pair, target = linked_pair, linked_pair.target
    theirs = f"--bootstrap {pair.source.bootstrap}"
    await target.run(f"aquifer quotas create producer_byte_rate=1MiB/s --user alice {theirs}")
    await copied(pair)
    for metadata in ("first", "last"):
        await in_thread(commit, pair.source.bootstrap, 1, metadata)
        await target.json(f"{PROMOTE} --dry-run")
    await target.json(ON_WORD)
    assert (await target.json(VERIFY))["not_compared"]

    await in_thread(commit, pair.bootstrap, 1, "first")
    await target.json("aquifer quotas create producer_byte_rate=1KiB/s --user alice")
    await target.json("aquifer topics alter t --set retention.ms=60000000 --yes")
    admin = AdminClient({"bootstrap.servers": pair.bootstrap})
    [deletion] = admin.delete_records([TopicPartition("t", 0, 1)]).values()
    await in_thread(deletion.result, 60)

    found = (await target.run(f"{VERIFY} --timeout 2s --json")).document
    assert not found["ok"]
    differences = [
        found[key][0]["difference"] for key in ("partitions", "configs", "groups", "access")
    ]
    expected = ("deleted here", "retention.ms", "other metadata", "producer_byte_rate")
    assert all(map(str.__contains__, differences, expected, strict=True)), differences


async def test_verify_waits_for_the_copy_and_fails_if_it_does_not_arrive(linked_pair, monkeypatch):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.json("aquifer link alter old --delay 1h")
    await pair.write(b"2")
    assert (await target.json("aquifer link verify old"))["partitions"][0]["end_offset"] == 3

    monkeypatch.setattr(Copiers, "start", lambda *_: None)
    await pair.write(b"3")

    [row] = (await target.run(f"{VERIFY} --timeout 1s --json")).document["partitions"]
    assert "not arrived" in row["difference"]


async def test_many_partitions_share_their_calls_and_keep_their_transactions(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create(partitions=40)
    await pair.link()
    await target.json("aquifer link alter old --delay 1h")
    await eventually(pair.ours().exists)
    writer = WireProducer(pair.theirs().port, "writer")
    await writer.init()
    await writer.send("t", b"aborted")
    await writer.end(commit=False)
    producer = Producer({"bootstrap.servers": pair.source.bootstrap})
    for number in range(40):
        # The last is too large for its share of a fetch.
        for _ in range(3):
            producer.produce("t", bytes(400_000 if number == 39 else 10), partition=number)
    assert not await in_thread(producer.flush, 60)

    await target.json(f"{PROMOTE} --clients-stopped")

    compared = (await target.json("aquifer link verify old"))["partitions"]
    assert [row["end_offset"] for row in compared] == [5, *[3] * 39]
