"""`cost`, and the sizes and roll times of other commands, against real brokers and services."""

import re
import shlex
import time
import uuid

import confluent_kafka
import psycopg
import pytest
from aquifer_admin.costs.extents import Extent, read_extents
from aquifer_admin.services.connection import ConnectionOptions, Session
from fixtures.clients.kafka_clients import in_thread, produce
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import running_console

pytestmark = pytest.mark.wide

KINDS = {
    "untiered": (),
    "tiered": ("--tiered", "--config=segment.bytes=64KiB", "--config=local.retention.ms=1h"),
    "diskless": ("--kind=leader-based",),
    "coordinated": ("--kind=coordinated",),
}
VALUES = [b"v" * 1000] * 200


def session_of(metadata):
    options = ConnectionOptions(metadata=(metadata,), manager=(), storage=(), timeout_s=60)
    return Session(options)


def produce_a_day(bootstrap, topic):
    """A record every ten minutes, each in its own batch. One at a time, because retries would reorder them."""
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "batch.num.messages": 1})
    now_ms = int(time.time() * 1000)
    for age in range(144, 0, -1):
        producer.produce(topic, b"v" * 10_000, timestamp=now_ms - age * 600_000)
        assert producer.flush(60) == 0


async def follow_the_advice_to_tier(cluster, admin, tmp_path):
    """The printed command frees the disks, and the bill becomes the promised one."""
    (tmp_path / "prices").write_text(f"disk_per_gib_month = {2**30}")
    cost = ("cost", "day", "--prices", str(tmp_path / "prices"))
    await admin.json(
        "topics", "create", "day", "--replication-factor=2", "--config=segment.bytes=128KiB"
    )
    await in_thread(lambda: produce_a_day(cluster.bootstrap, "day"))
    document = await admin.json(*cost)
    [before], [advice] = document["topics"], document["advice"]
    day_bytes = before["measured"]["disk_bytes"]
    assert before["estimated"]["current"]["disk_cost"] == pytest.approx(7 * day_bytes, rel=0.02)
    command = advice.split("`")[1]
    assert command in (await admin.run(*cost)).out
    assert command in (await admin.run("why", "day")).out
    async with running_console(cluster.endpoints) as visitor:
        await visitor.until("/topics/day", command, "retention (7d0h)", "when tiered: 1h0m")
        await visitor.until("/", "for 1 of 5 topics", "too little data", "local.retention.ms=1h")
    await admin.json(*shlex.split(command)[1:])

    async def freed():
        for node in cluster.nodes.values():
            await node.services.logs.find("day", 0).apply_local_retention()
        document = await admin.json(*cost)
        [after] = document["topics"]
        assert after["measured"]["disk_bytes"] < day_bytes / 5
        promised = before["estimated"]["tiered"]
        assert after["estimated"]["current"] == pytest.approx(promised, rel=0.05)
        return document["advice"] == []

    await eventually(freed, timeout_s=90, interval_s=0.5)


async def test_every_kind_of_topic_is_measured_where_its_records_are(coordinated_cluster, tmp_path):
    cluster = coordinated_cluster
    admin = AdminCommand(**cluster._endpoints)
    for name, options in KINDS.items():
        await admin.json("topics", "create", name, "--replication-factor=2", *options)
        await in_thread(
            lambda name=name: produce(cluster.bootstrap, name, VALUES, batch_size=20_000)
        )

    def file_bytes(pattern):
        return sum(each.stat().st_size for each in cluster.root.glob(pattern))

    async with session_of(admin.metadata) as session:

        async def settled():
            found = {each.name: each for each in (await read_extents(session)).topics}
            active = cluster.any.services.logs.find("tiered", 0).active_base_offset
            assert found["tiered"].partitions[0].bucket.next_offset == active > 0
            assert found["coordinated"].partitions[0].wal[:2] == (0, 200)
            assert found["diskless"].partitions[0].wal[:2] == (0, 200)
            assert found["untiered"].disk_bytes == file_bytes("broker-*/*/untiered-0/*.log")
            assert found["tiered"].disk_bytes == file_bytes("broker-*/*/tiered-0/*.log")
            assert sum(each.disk_bytes for each in found.values()) == file_bytes(
                "broker-*/**/*.log"
            )
            return found

        found = await eventually(settled, timeout_s=90)
        limits = (await read_extents(session, "diskless")).wal_limits
    for each in found.values():
        assert 200_000 < each.partitions[0].retained_bytes < 220_000
        assert each.partitions[0].growth.records == 200
    assert all(
        found[name].partitions[0].log.records_per_batch >= 1 for name in ("diskless", "coordinated")
    )

    assert [each.puts_per_second for each in limits] == [50, 50]

    document = await admin.json("cost")
    rows = {each["kind"]: each for each in document["topics"]}
    assert {kind: each["topic_kind"] for kind, each in rows.items()} == {
        "untiered": "classic",
        "tiered": "tiered",
        "diskless": "leader-based",
        "coordinated": "coordinated",
    }
    assert {each["no_estimate"] for each in rows.values()} == {"too_little_data"}
    assert document["total_cost"] is None
    assert rows["tiered"]["measured"]["remote_bytes"] == found["tiered"].remote_bytes
    listed = (await admin.json("topics", "list", "--sizes"))["topics"]
    assert {each["topic"]: each["wal_bytes"] for each in listed if "wal_bytes" in each} == {
        name: found[name].partitions[0].retained_bytes for name in ("coordinated", "diskless")
    }
    for line, expected in {
        "cost": r"coordinated +coordinated .* \d{3}\.\d KiB +0 B",
        "topics describe diskless": r"WAL BYTES +\d{3}\.\d KiB",
        "why diskless": r"rolls at 1.0 GiB .* or within \d+m\d+s even if",
        "why tiered": r"rolls at 64.0 KiB .* or within \d+m\d+s even if",
        "partitions list": r"LOG END .* tiered 0 ",
        "segments list tiered": r"COPY_SEGMENT_FINISHED +\d{4}-",
    }.items():
        shown = await admin.run(*line.split())
        assert re.search(expected, " ".join(shown.out.split())), shown
        assert max(map(len, shown.out.splitlines())) <= 120
    assert "does not exist" in (await admin.run("cost", "missing")).err

    await follow_the_advice_to_tier(cluster, admin, tmp_path)

    await cluster.stop(2)
    outcome = await admin.run("cost", "untiered", "--json")
    document = outcome.document
    assert outcome.code == 1
    assert document["notices"] == ["Broker 2 is not counted: it is down; see `aquifer status`."]
    assert document["topics"][0]["measured"]["disk_bytes"] == found["untiered"].disk_bytes // 2

    await cluster.stop(1)
    await cluster.start(1, **{"log.local.retention.ms": "60000"})
    async with session_of(admin.metadata) as session:
        [topic] = (await read_extents(session, "untiered", ask_brokers=False)).topics
    assert topic.retention["local.retention.ms"] == 60_000


async def test_segments_of_apache_kafka_are_totalled_across_pages(metadata_server, metadata_dsn):
    """Each partition has two finished segments and one that is being copied."""
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        for topic, partitions in (("large", 1001), ("small", 2)):
            values = {"id": uuid.uuid4(), "topic": topic, "last": partitions - 1}
            await connection.execute(
                "INSERT INTO remote_log_partition (topic_id, partition, topic, highest_leader_epoch, version)"
                " SELECT %(id)s, p, %(topic)s, 0, 1 FROM generate_series(0, %(last)s::int) p",
                values,
            )
            await connection.execute(
                "INSERT INTO remote_log_segment (segment_id, topic_id, partition, start_offset, "
                "end_offset, broker_id, max_timestamp_ms, event_timestamp_ms, segment_size_bytes, "
                "state, leader_epochs, leader_epoch_offsets, txn_index_empty, version, "
                "created_at_ms, updated_at_ms) SELECT gen_random_uuid(), %(id)s, p, 10 * s, 10 * "
                "s + 9, 1, p - 1, 77, 100 * s, (s < 3)::int, '{0}', ARRAY[10 * s], true, s, 0, 0 "
                "FROM generate_series(0, %(last)s::int) p, generate_series(1, 3) s",
                values,
            )
    async with session_of(f"127.0.0.1:{metadata_server.port}") as session:
        large, small = (await read_extents(session)).topics
        assert [each.partition for each in large.partitions] == list(range(1001))
        assert {each.bucket for each in large.partitions} == {Extent(10, 30, 300)}
        assert [tuple(each.growth) for each in small.partitions] == [(77, 10, 200), (0, 10, 200)]
        assert (await read_extents(session, "small")).topics == [small]
