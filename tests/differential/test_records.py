"""Produce, Fetch, ListOffsets and DeleteRecords, compared with Apache Kafka."""

import time
from dataclasses import replace
from functools import partial

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.batch_layout import CompressionCodec as Codec
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.batches.record_decompression import open_batch
from fixtures.polling import eventually
from fixtures.raw_batches import BASE_MS, random_records, raw_batch, records_at

pytestmark = pytest.mark.xdist_group("differential")
FUTURE_MS = 4 * BASE_MS
STORED_CODECS = ["uncompressed", "gzip", "snappy", "lz4", "zstd"]


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.LZ4], ids=["plain", "lz4"])
async def test_batch_validation(compare, codec):
    batch = partial(raw_batch, codec=codec)
    batches = {
        "valid": batch(),
        "empty": b"",
        "truncated": batch()[:-1],
        "two batches": batch() * 2,
        "partial second batch": batch() + batch()[:30],
        "checksum": batch(crc=1),
        "magic 1": batch(magic=1),
        "magic 3": batch(magic=3),
        "length": batch(length=3),
        "base offset": batch(base_offset=5),
        "leader epoch": batch(leader_epoch=77),
        "count below offsets": batch(count=2),
        "negative count": batch(count=-1),
        "negative offset delta": batch(last_offset_delta=-2),
        "no records": batch(count=0, last_offset_delta=-1, edit=lambda _: b""),
        "missing record": batch(count=4, last_offset_delta=3),
        "extra record": batch(count=2, last_offset_delta=1),
        "negative header count": batch(edit=lambda data: data[:-1] + b"\x01"),
        "control": batch(flags=0x20),
        "unknown codec": batch(attributes=7),
        "wrong codec": batch(attributes=1),
        "no sequence": batch(producer_id=5, producer_epoch=0),
        "max timestamp unset": batch(max_timestamp=-1),
        "max timestamp too high": batch(max_timestamp=FUTURE_MS),
        "no timestamps": batch(records_at(-1, -1)),
        "before 1970": batch(records_at(-5)),
        "future record": batch(records_at(BASE_MS, FUTURE_MS, BASE_MS), max_timestamp=BASE_MS),
    }

    async def scenario(probe):
        topic = await probe.topic()
        for label, records in batches.items():
            await probe.produce(label, topic, records)
        await probe.fetch("stored", topic)
        await probe.produce("claims append time", topic, batch(flags=8))
        await probe.produce("delete horizon", topic, batch(flags=0x40))
        await probe.produce("record length", topic, batch(edit=lambda data: b"\x0c" + data[1:]))
        await probe.produce("no epoch", topic, batch(producer_id=6, base_sequence=0))

    await compare(
        scenario,
        differs={
            "unknown codec": ("unknown_server_error", "invalid_record"),
            "wrong codec": ("unknown_server_error", "invalid_record"),
            "claims append time": ("none", "invalid_timestamp"),
            **({"record length": ("none", "invalid_record")} if codec else {}),
            "no epoch": ("none", "invalid_record"),
            "delete horizon": ("none", "invalid_record"),
        },
    )


async def test_topic_rules_for_records(compare):
    async def scenario(probe):
        large = records_at(BASE_MS, value=bytes(5000))
        keyless = [replace(each, key=None) if each.offset else each for each in records_at(5, 5, 5)]
        for name, configs in {
            "compact": {"cleanup.policy": "compact"},
            "small": {"max.message.bytes": "1000"},
            "expanded": {"max.message.bytes": "1000", "compression.type": "uncompressed"},
            "recent": {"message.timestamp.before.max.ms": "1000"},
            "append-time": {"message.timestamp.type": "LogAppendTime"},
            "min-isr": {"min.insync.replicas": "2"},
        }.items():
            topic = await probe.topic(name, configs)
            for codec in (Codec.NONE, Codec.GZIP):
                for n, records in enumerate(
                    [large, keyless, records_at(-1, 7), records_at(FUTURE_MS)]
                ):
                    await probe.produce(
                        f"{name} {codec.name} {n}", topic, raw_batch(records, codec)
                    )

    await compare(scenario)


async def test_request_errors(compare):
    async def scenario(probe):
        topic = await probe.topic(configs={"compression.type": "zstd"})
        await probe.produce("acks", topic, raw_batch(), acks=2)
        await probe.produce("zstd before v7", topic, raw_batch(codec=Codec.ZSTD), version=6)
        await probe.fetch("zstd before v10", topic, version=9)
        for name, index in ((topic, 1), (topic, -1), ("absent", 0)):
            await probe.produce(f"produce {name} {index}", name, raw_batch(), partition=index)
            await probe.fetch(f"fetch {name} {index}", name, partition=index)
            await probe.list_offset(f"list {name} {index}", name, -1, partition_index=index)
        await probe.fetch("future epoch", topic, current_leader_epoch=9)
        for timestamp in (0, -1, -2, -3, -4, -5, -99):
            await probe.list_offset(f"empty log {timestamp}", topic, timestamp)
        await probe.group()
        await probe.produce("internal", "__consumer_offsets", raw_batch())

    await compare(scenario)


@pytest.mark.parametrize("compression", ["producer", *STORED_CODECS])
async def test_random_traffic(compare, compression):
    async def scenario(probe):
        rng, end = probe.rng, 0
        topic = await probe.topic(configs={"compression.type": compression})
        for step in range(10):
            records = random_records(rng)
            batch = raw_batch(records, Codec(step % 5), **rng.choice([{}, {"max_timestamp": -1}]))
            await probe.produce(f"produce {step}", topic, batch, version=rng.randint(7, 12))
            end += len(records)
            timestamp = rng.choice(
                [-1, -2, -3, rng.choice(records).timestamp_ms + rng.randint(0, 1)]
            )
            await probe.list_offset(f"list {step} {timestamp}", topic, timestamp)
            await probe.fetch(
                f"fetch {step}", topic, rng.randint(-1, end + 1), partition_max_bytes=1
            )
        await probe.fetch("everything", topic)
        for step, offset in enumerate([end + 1, -2, rng.randrange(end), 0, -1]):
            topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset}]}]
            await probe.ask(f"delete {step}", ApiKey.DELETE_RECORDS, 2, topics=topics)
            await probe.list_offset(f"first by time {step}", topic, 0)
            await probe.fetch(f"after delete {step}", topic, partition_max_bytes=1)

    await compare(scenario)


async def test_idempotent_sequences(compare):
    # Producer state expires by record timestamp.
    batch = partial(raw_batch, records_at(*[int(time.time() * 1000)] * 3))

    async def scenario(probe):
        rng, topic = probe.rng, await probe.topic()
        await probe.produce("first", topic, batch(producer_id=1, producer_epoch=0, base_sequence=0))
        for step in range(80):
            header = {
                "producer_id": rng.randint(1, 3),
                "producer_epoch": step // 30 + (rng.random() < 0.1),
                "base_sequence": rng.choice([0, 0, 1, 3, 3, 6, 9]),
            }
            await probe.produce(f"{step} {header}", topic, batch(**header))
        await probe.fetch("stored", topic)

    await compare(scenario)


@pytest.mark.parametrize("compression", STORED_CODECS)
async def test_kafka_reads_what_the_broker_node_compressed(probes, compression):
    kafka, ours = probes
    records = records_at(*[BASE_MS] * 300, value=ours.rng.randbytes(1000))
    topic = await ours.topic(configs={"compression.type": compression})
    await ours.produce(None, topic, raw_batch(records))
    await kafka.topic(configs={"compression.type": "uncompressed"})
    await kafka.produce(None, topic, (await ours.fetch(None, topic)).records)
    assert (await kafka.fetch(None, topic)).records == raw_batch(records, leader_epoch=0)


async def test_compaction(compare):
    async def scenario(probe):
        rng = probe.rng
        configs = {
            "cleanup.policy": "compact",
            "segment.ms": "1000",
            "min.cleanable.dirty.ratio": "0",
        }
        topic = await probe.topic(configs=configs)
        for step in range(10):
            records = [
                replace(each, key=b"%d" % rng.randrange(15), value=rng.choice([b"v", b"w", None]))
                for each in records_at(*rng.sample(range(BASE_MS, BASE_MS + 99), 6))
            ]
            await probe.produce(f"produce {step}", topic, raw_batch(records, Codec(step % 5)))
        await probe.produce("roll", topic, raw_batch(records_at(BASE_MS + 5000)))

        async def compacted():
            batches = iter_batches((await probe.fetch(None, topic)).records)
            keys = [record.key for batch in batches for record in open_batch(batch)]
            return 0 < len(keys) == len(set(keys))

        await eventually(compacted, interval_s=0.2)
        await probe.fetch("compacted", topic)
        await probe.list_offset("by time", topic, BASE_MS + 50)

    await compare(scenario)
