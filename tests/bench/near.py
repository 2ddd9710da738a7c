"""What a file, a roll and an idle second cost: the loads in which the work for each, and not the
bytes, decides.

waiting       One producer waits for each 1 KB record, on one stateless broker with MinIO. The
              yardstick is a bare PUT to that store plus a bare commit.
waiting_far   The same producer, with 40 ms added to each store request and the default rate of
              uploads.
idle          Three zones with one coordinated topic that nobody uses. PostgreSQL counts the
              transactions, nearly all of which are one statement.
roll          Two of 80 partitions a second get a record, and roll 25 s later. The same writes to a
              partition that does not roll are subtracted.

CPU times are those of all processes but the store.
"""

import asyncio
import io
import itertools
import os
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import asynccontextmanager
from pathlib import Path

import psycopg
from aquifer_standalone.backends import Backends, Store
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from aquifer_standalone.zones.stack import ZonedStack
from bench.kafka.sides import cpu_s_of
from bench.load import RECORD_BYTES, create_topic
from bench.rounds import round_count, with_range
from confluent_kafka import Producer

_TOPIC = "near"
_ROUND_S = 6
_ROLLS_PER_S = 2
_SEGMENT_S = 25
_ROLLING_PARTITIONS = 80
_COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
_TRANSACTIONS = "SELECT sum(xact_commit + xact_rollback) FROM pg_stat_database"


@asynccontextmanager
async def _cluster(kind, brokers, store):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as name:
        (folder := Path(name)).chmod(0o755)
        # Kafka's default; the standalone stack shortens it.
        broker = STATELESS | {"log.retention.check.interval.ms": "300000"}
        settings = StackSettings(
            data_dir=folder,
            store_fsync=False,
            brokers=brokers,
            broker=broker,
            backends=Backends(store=store),
        )
        async with kind(settings) as stack:
            await asyncio.to_thread(create_topic, stack.bootstrap, _TOPIC, 1, _COORDINATED)
            yield stack


def _cpu_s(stack):
    return sum(cpu_s_of(each.pid) for each in stack.supervisor.status() if each.name != "s3")


def _writer(stack):
    """Returns a function that writes a record and waits for its result."""
    settings = {"enable.idempotence": True, "linger.ms": 0, "log_level": 0}
    producer, results = Producer({"bootstrap.servers": stack.bootstrap, **settings}), []

    def write(topic=_TOPIC, partition=0):
        value = os.urandom(RECORD_BYTES)
        producer.produce(
            topic, value, partition=partition, on_delivery=lambda error, _: results.append(error)
        )
        assert producer.flush(30) == 0
        assert results.pop() is None

    return write


def _times_ms(step, seconds):
    taken, end_s = [], time.monotonic() + seconds
    while (start_s := time.monotonic()) < end_s:
        step()
        taken.append(1000 * (time.monotonic() - start_s))
    return taken


def _bare_ms(stack):
    store = stack.s3.target.client()
    if not store.bucket_exists("bare"):
        store.make_bucket("bare")

    def put():
        store.put_object("bare", os.urandom(8).hex(), io.BytesIO(bytes(RECORD_BYTES)), RECORD_BYTES)

    with psycopg.connect(stack.postgres.dsn, autocommit=True) as database:
        database.execute("CREATE TABLE IF NOT EXISTS public.bare (value bytea)")

        def commit():
            database.execute("INSERT INTO public.bare VALUES (%s)", [os.urandom(100)])

        return sum(statistics.median(_times_ms(step, 1.5)) for step in (put, commit))


def _wait_for_each(stack, name, *, has_yardstick):
    write, rounds = _writer(stack), defaultdict(list)
    _times_ms(write, 5)
    for _ in range(round_count()):
        before_s = _cpu_s(stack)
        taken = _times_ms(write, _ROUND_S)
        rounds["cpu_ms_per_write"].append(1000 * (_cpu_s(stack) - before_s) / len(taken))
        rounds["writes_per_s"].append(1000 * len(taken) / sum(taken))
        rounds["ack_ms_p50"].append(statistics.median(taken))
        rounds["ack_ms_p99"].append(statistics.quantiles(taken, n=100)[-1])
        if has_yardstick:
            rounds["bare_ms"].append(bare_ms := _bare_ms(stack))
            rounds["p50_over_bare"].append(statistics.median(taken) / bare_ms)
    ranges = (with_range(f"{name}_{figure}", values) for figure, values in rounds.items())
    return {key: value for found in ranges for key, value in found.items()}


async def _waiting():
    async with _cluster(Stack, 1, Store.MINIO) as stack:
        return await asyncio.to_thread(_wait_for_each, stack, "waiting", has_yardstick=True)


async def _waiting_far():
    async with _cluster(ZonedStack, 1, Store.EMBEDDED) as stack:
        return await asyncio.to_thread(_wait_for_each, stack, "waiting_far", has_yardstick=False)


async def _idle():
    async with _cluster(ZonedStack, 3, Store.EMBEDDED) as stack:
        await asyncio.to_thread(_writer(stack))
        await asyncio.sleep(15)
        with psycopg.connect(stack.postgres.dsn, autocommit=True) as database:

            def totals():
                [(transactions,)] = database.execute(_TRANSACTIONS)
                return time.monotonic(), _cpu_s(stack), int(transactions)

            before = totals()
            await asyncio.sleep(30)
            seconds, cpu_s, transactions = (
                new - old for old, new in zip(before, totals(), strict=True)
            )
    return {"idle_cores": cpu_s / seconds, "idle_transactions_per_s": transactions / seconds}


def _roll_steadily(stack):
    config = _COORDINATED | {"segment.ms": str(1000 * _SEGMENT_S)}
    create_topic(stack.bootstrap, "rolling", _ROLLING_PARTITIONS, config)
    write, turns = _writer(stack), itertools.cycle(range(_ROLLING_PARTITIONS))

    def cpu_ms_per_step(step, seconds):
        before_s, steps = _cpu_s(stack), seconds * _ROLLS_PER_S
        for due_s in [time.monotonic() + (number + 1) / _ROLLS_PER_S for number in range(steps)]:
            step()
            time.sleep(max(0, due_s - time.monotonic()))
        return 1000 * (_cpu_s(stack) - before_s) / steps

    def write_to_next():
        write("rolling", next(turns))

    # A partition's first segment costs more.
    cpu_ms_per_step(write, 3)
    without_ms = cpu_ms_per_step(write, 15)
    cpu_ms_per_step(write_to_next, _SEGMENT_S + _ROLLING_PARTITIONS // _ROLLS_PER_S + 5)
    return {"roll_cpu_ms": cpu_ms_per_step(write_to_next, 30) - without_ms}


async def _roll():
    async with _cluster(Stack, 1, Store.MINIO) as stack:
        return await asyncio.to_thread(_roll_steadily, stack)


PARTS = {"waiting": _waiting, "waiting_far": _waiting_far, "idle": _idle, "roll": _roll}
