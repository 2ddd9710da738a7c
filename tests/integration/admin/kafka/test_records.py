"""`aquifer produce` and `aquifer consume` against broker nodes."""

import json
import os
import pty
import select
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.records import Record, encode_batch
from confluent_kafka import Producer
from fixtures.broker.logs import end_marker
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import consume, create_topic, in_thread, produce
from fixtures.clients.kafka_security import User, acl, client_properties, secure_properties
from fixtures.clients.wire_topic import WireTopic
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually


@pytest.fixture
def aquifer(piped_command, broker):
    piped_command.environment["AQUIFER_ADMIN_BOOTSTRAP"] = bootstrap(broker)
    return piped_command


async def create(broker, *values, partitions=1, **configs):
    await in_thread(lambda: create_topic(bootstrap(broker), "t", partitions, **configs))
    await in_thread(produce, bootstrap(broker), "t", values)


async def ask(broker, api, version, **fields):
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        return await wire.ask(api, version, fields)


async def delete_records(broker, offset):
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": offset}]}]
    await ask(broker, ApiKey.DELETE_RECORDS, 2, topics=topics, timeout=timedelta(minutes=1))


def objects(out):
    return [json.loads(line) for line in out.splitlines()]


async def test_keyed_lines_of_a_windows_file_come_back(aquifer, broker):
    await create(broker, partitions=3, cleanup_policy="compact")
    file = aquifer.file("21\tgröße\r\n\r\nfoobar\t\r\n".encode("utf-8-sig"))
    assert "need keys" in await aquifer.error("produce", "t", file)

    options = ("--key-separator", r"\t", "--tombstones", "--header", "from=test")
    assert await aquifer.json("produce", "t", file, *options) == {
        "topic": "t",
        "records": 2,
        "size_bytes": 15,
        "skipped_empty_lines": 1,
        # Kafka's murmur2 gives -973932308 for `21`, and -790332482 for `foobar`.
        "partitions": [{"partition": 0, "records": 2, "first_offset": 0, "last_offset": 1}],
    }
    first, second = objects(await aquifer.out("consume", "t", "--json"))
    assert first.pop("timestamp_ms") > 0
    assert first == {
        "topic": "t",
        "partition": 0,
        "offset": 0,
        "key": "21",
        "value": "größe",
        "headers": [{"key": "from", "value": "test"}],
    }
    assert (second["key"], second["value"]) == ("foobar", None)
    assert await aquifer.out("consume", "t", "--keys") == "21\tgröße\nfoobar\t\n".encode()


async def test_bytes_are_kept_in_a_file_and_escaped_on_a_terminal(aquifer, broker):
    await create(broker)
    data = b"\xff\x1b[2J\r\n\n\xc2\x9b\tx\n"
    await aquifer.out("produce", "t", "--encoding", "raw", stdin=aquifer.file(data))
    assert await aquifer.out("consume", "t") == data
    [first] = objects(await aquifer.out("consume", "t", "--json", "--count", 1))
    assert (first["value"], first["value_encoding"]) == ("/xtbMkoN", "base64")

    ours, theirs = pty.openpty()
    try:
        assert (await aquifer.run("consume", "t", stdout=os.ttyname(theirs))).code == 0
        shown = b""
        while shown.count(b"\n") < 3:
            shown += os.read(ours, 1000)
    finally:
        os.close(ours)
        os.close(theirs)
    assert shown.split(b"\r\n") == [rb"\xff\x1b[2J\r", b"", b"\\x9b\tx", b""]


async def test_a_header_name_that_is_not_utf8_spoils_only_its_headers(aquifer, broker):
    """It also comes after many records, when Python has optimised the code that prints them."""
    sent = [
        Record(offset=offset, timestamp_ms=0, key=None, value=b"v", headers=((name, None),))
        for offset, name in enumerate(("\udcff", *["n"] * 100, "\udcff", "n"))
    ]
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic = await WireTopic.create(wire, retention_ms="-1")
        assert not (await topic.produce(encode_batch(sent))).error_code
    records = objects(await aquifer.out("consume", "t", "--json"))
    good = [{"key": "n", "value": None}]
    assert [each["headers"] for each in records] == [None, *[good] * 100, None, good]
    assert records[0]["value"] == "v"
    assert records[0]["headers_error"] == "a header's name is not UTF-8"


async def test_a_read_starts_and_ends_in_gaps_from_compaction(aquifer, broker):
    configs = {"min_cleanable_dirty_ratio": "0", "delete_retention_ms": "0"}
    await create(broker, cleanup_policy="compact", **configs)
    file = aquifer.file(b"a:old\nb:old\nb:\na:new\n")
    await aquifer.out("produce", "t", file, "--key-separator", ":", "--tombstones")
    log = broker.services.logs.get("t", 0)
    # The last record stays, so only a transaction's marker can leave the end without one.
    await broker.services.partitions.get("t", 0).append(
        end_marker(1, 0, commit=False),
        leader_epoch=0,
        require_min_isr=False,
        origin=AppendOrigin.COORDINATOR,
    )
    await log.roll_active()

    async def is_compacted():
        await log.compact(CleanerSettings())
        return await aquifer.out("consume", "t", "--keys") == b"a\tnew\n"

    await eventually(is_compacted, timeout_s=120)
    assert await aquifer.out("consume", "t", "--offset", 4) == b""
    assert await aquifer.out("consume", "t", "--group", "g", "--count", 2) == b"new\n"
    assert (await aquifer.json("groups", "describe", "g"))["lag"] == 0


async def test_progress_bars_stay_out_of_the_output(aquifer, broker):
    await create(broker)
    aquifer.environment |= {"FORCE_COLOR": "1", "TERM": "xterm"}
    produced = await aquifer.run("produce", "t", aquifer.file(b"a\nb\n"), "--json")
    assert ("producing" in produced.err, json.loads(produced.out)["records"]) == (True, 2)
    consumed = await aquifer.run("consume", "t")
    assert ("2/2" in consumed.err, consumed.out) == (True, b"a\nb\n")


async def test_a_file_with_a_bad_line_produces_nothing_and_a_pipe_what_precedes_it(aquifer, broker):
    await create(broker, max_message_bytes="2000000")
    longest = b"x" * 1_999_920 + b"\n"
    data = b"a\n" + longest + b"y" + longest + b"b\n"
    error = await aquifer.error("produce", "t", aquifer.file(data))
    assert "line 3 is longer than the 1,999,920 bytes" in error
    assert "records produced: 0" in error

    pipe = aquifer.pipe()
    async with aquifer.start("produce", "t", stdin=pipe) as producer:
        await in_thread(pipe.write_bytes, data[:-2])
        await producer.wait()
    assert (producer.code, "records produced: 2" in producer.err) == (1, True)
    assert await aquifer.out("consume", "t") == b"a\n" + longest


async def test_what_is_missing_is_named_and_not_created(aquifer, broker):
    for command in ("produce", "consume"):
        assert "topic 't' does not exist" in await aquifer.error(command, "t")
    await create(broker)
    assert "has no partition 1" in await aquifer.error("consume", "t", "--partition", 1)
    assert "nonsense" in await aquifer.error("produce", "t", "--property", "nonsense=1")
    assert "unreachable" in await aquifer.error("consume", "t", "--bootstrap", CLOSED_ADDRESS)


async def test_where_a_read_starts(aquifer, broker):
    await create(broker, retention_ms="-1")
    producer = Producer({"bootstrap.servers": bootstrap(broker)})
    for number in range(5):
        producer.produce("t", b"%d" % number, timestamp=1_700_000_000_000 + number * 1000)
    assert await in_thread(producer.flush, 60) == 0
    del producer

    async def read(*options):
        return b"".join((await aquifer.out("consume", "t", *options)).split())

    assert await read("--offset", 1, "--count", 2) == b"12"
    assert await read("--offset", -2) == b"34"
    assert await read("--since", "2023-11-14T22:13:21.5Z") == b"234"
    assert await read("--since", "2024-01-01") == b""
    assert "use at most 5" in await aquifer.error("consume", "t", "--offset", 6)
    assert await read("--group", "g", "--count", 2) == b"01"
    await delete_records(broker, 3)
    late = await aquifer.run("consume", "t", "--group", "g", "--show-offsets", "--count", 1)
    assert late.out == b"0\t3\t2023-11-14T22:13:23.000Z\t3\n"
    assert "offsets 2 to 2 of t-0 are deleted" in late.err
    [rest] = await in_thread(lambda: consume(bootstrap(broker), "t", 1, group="g"))
    assert rest.value() == b"4"
    await delete_records(broker, 5)
    assert await read() == b""


async def test_following_sees_lines_at_once_and_ends_with_an_interrupt(aquifer, broker):
    await create(broker, b"old")
    pipe = aquifer.pipe()
    async with AsyncExitStack() as running:
        start = running.enter_async_context
        follower = await start(aquifer.start("consume", "t", "--follow", "--group", "g"))
        producer = await start(aquifer.start("produce", "t", stdin=pipe))
        typed = running.enter_context(await in_thread(lambda: pipe.open("wb", buffering=0)))
        typed.write(b"a\n")
        await eventually(lambda: follower.out == b"old\na\n")

        topics = [{"name": "t", "count": 2, "assignments": None}]
        await ask(
            broker,
            ApiKey.CREATE_PARTITIONS,
            3,
            topics=topics,
            timeout=timedelta(minutes=1),
            validate_only=False,
        )
        await aquifer.out("produce", "t", "--partition", 1, aquifer.file(b"added"))
        await eventually(lambda: follower.out == b"old\na\nadded\n")

        for each in (producer, follower):
            each.interrupt()
            assert (await each.wait()).code == 130
    assert "interrupted; records produced: " in producer.err


async def test_following_ends_with_its_reader_or_its_topic(aquifer, broker):
    await create(broker, b"a")
    pipe = aquifer.pipe()
    async with aquifer.start("consume", "t", "--follow", stdout=pipe) as follower:
        with await in_thread(pipe.open, "rb") as head:
            assert await in_thread(head.readline) == b"a\n"
        assert ((await follower.wait()).code, follower.err) == (0, "")

    # Records that wait in the pipe are not committed, and those that its reader has taken are.
    for group, taken, left in (("failing", 0, b"a\n"), ("reading", 2, b"")):
        async with aquifer.start("consume", "t", "--group", group, stdout=pipe) as consumer:
            with await in_thread(pipe.open, "rb", 0) as reader:
                await in_thread(select.select, [reader], [], [])
                reader.read(taken)
            await consumer.wait()
        assert await aquifer.out("consume", "t", "--group", group) == left

    async with aquifer.start("consume", "t", "--follow") as follower:
        await eventually(lambda: follower.out)
        await ask(broker, ApiKey.DELETE_TOPICS, 5, topic_names=["t"], timeout=timedelta(minutes=1))
        assert (await follower.wait()).code == 1
    assert "was deleted during the read" in follower.err


async def test_a_secured_listener(piped_command, start_broker):
    broker = await start_broker(**secure_properties())
    admin = User(broker.port("PLAINTEXT"))
    await admin.create("t")
    await admin.set_acls(acl("alice", "write topic t"), acl("bob", "read topic t"))
    aquifer = piped_command
    aquifer.environment["AQUIFER_ADMIN_BOOTSTRAP"] = bootstrap(broker)

    def login(name):
        lines = (f"{key}={value}\n" for key, value in client_properties(name).items())
        return "--command-config", aquifer.file("".join(lines).encode())

    file = aquifer.file(b"a\n")
    assert "needs a login" in await aquifer.error("consume", "t")
    wrong = await aquifer.error("consume", "t", *login("bob"), "--property", "sasl.password=x")
    assert "refused the login" in wrong
    denied = await aquifer.error("produce", "t", file, *login("bob"))
    assert "PERMISSION_DENIED" in denied
    assert "may not write to the topic" in denied
    assert "records produced: 0" in denied
    await aquifer.out("produce", "t", file, *login("alice"))
    assert "PERMISSION_DENIED" in await aquifer.error("consume", "t", *login("alice"))
    assert await aquifer.out("consume", "t", *login("bob")) == b"a\n"
