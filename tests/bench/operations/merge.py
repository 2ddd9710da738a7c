"""Merging a week of a slow partition, and compacting many keys, on one stateless broker.

AQUIFER_BENCH_SCALE below 1 shrinks the runs for a smoke test.
"""

import asyncio
import re
import statistics
import time
from contextlib import asynccontextmanager
from pathlib import Path

from aquifer_admin.cluster.lookup import find_topic, partitions_of
from aquifer_admin.commands.pauses import resume
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_core.state import RemoteLogSegmentState
from aquifer_standalone.backends import Store
from aquifer_standalone.stack import STATELESS
from bench.far.relay import FAR, NEAR
from bench.load import create_topic
from bench.replication import _scaled as scaled
from bench.rounds import round_count
from bench.stores import _stack
from confluent_kafka import Producer
from fixtures.clients.kafka_traffic import consume
from fixtures.polling import eventually

_ROLLS, _ROLL_MS = 1008, 600_000
_KEYS = 1_000_000
_DEADLINE_S = 1800
_FINISHED = RemoteLogSegmentState.COPY_SEGMENT_FINISHED


@asynccontextmanager
async def _paused_topic(config):
    """Yields the stack, its relay, a session, and a function that lists the finished segments of `t`."""
    manager = {"AQUIFER_MANAGER_TASK_INTERVAL_MS": "500"}
    async with _stack(Store.EMBEDDED, broker=STATELESS, manager=manager, fsync=False) as (
        stack,
        relay,
    ):
        await asyncio.to_thread(
            create_topic, stack.bootstrap, "t", 1, config | {"aquifer.expiration.paused": "true"}
        )
        addresses = {name: (stack.address(name),) for name in ("storage", "metadata", "manager")}
        async with Session(ConnectionOptions(**addresses, timeout_s=60)) as session:
            [where] = partitions_of(await find_topic(session.metadata, "t", None))

            async def segments():
                return [
                    each
                    for each in await session.metadata.segments(where)
                    if each.state == _FINISHED
                ]

            yield stack, relay, session, segments


async def _until(segments, condition):
    async def holds():
        return condition(listed := await segments()) and listed

    return await eventually(holds, _DEADLINE_S, 0.25)


async def replay():
    """One record of 1 KB in each roll.

    Each replay is by a new broker, from a restarted storage service that is 40 ms from its store.
    """
    rolls = scaled(_ROLLS)
    config = {
        "segment.ms": "1000",
        "retention.ms": str(8 * 86_400_000),
        "file.delete.delay.ms": "0",
    }
    async with _paused_topic(config) as (stack, relay, session, segments):
        await asyncio.to_thread(_trickle, stack.bootstrap, rolls)
        copies = await _until(segments, lambda listed: len(listed) == rolls)

        async def seconds():
            storage = stack.supervisor.child("storage")
            await storage.stop()
            await storage.start()
            await stack.replace_brokers(*stack.brokers)
            await asyncio.sleep(5)
            relay.use(FAR)
            started_s = time.monotonic()
            assert len(await asyncio.to_thread(consume, stack.bootstrap, "t", rolls)) == rolls
            relay.use(NEAR)
            return time.monotonic() - started_s

        unmerged_s = statistics.median([await seconds() for _ in range(round_count())])
        await resume(session, "t")
        await _until(segments, lambda listed: len(listed) < len(copies) / 8)
        await eventually(lambda: len(stack.object_sizes("t-")) < len(copies) / 4, _DEADLINE_S, 2)
        merged = await segments()
        merged_s = statistics.median([await seconds() for _ in range(round_count())])
    return {
        "segments_of_a_week": len(merged),
        "unmerged_replay_s": unmerged_s,
        "replay_s": merged_s,
        "replay_over_unmerged": unmerged_s / merged_s,
        "most_merges_of_a_byte": max(each.rewrite.merges if each.rewrite else 0 for each in merged),
    }


def _trickle(bootstrap, rolls):
    producer = Producer({"bootstrap.servers": bootstrap, "batch.num.messages": 1, "log_level": 0})
    first_ms = time.time_ns() // 1_000_000 - rolls * _ROLL_MS
    for number in range(rolls):
        producer.produce("t", bytes(1000), timestamp=first_ms + number * _ROLL_MS)
    assert not producer.flush(_DEADLINE_S)


async def compaction():
    """The first round. Every key is written once and every fifth one again, with values of 20 bytes."""
    small = [await _compact(scaled(_KEYS))]
    large_s, large_mb = await _compact(10 * scaled(_KEYS))
    small.append(await _compact(scaled(_KEYS)))
    small_s = statistics.mean(each[0] for each in small)
    return {
        "compaction_1m_keys_s": small_s,
        "compaction_10m_keys_s": large_s,
        "compaction_10m_over_1m": large_s / small_s,
        "compaction_10m_manager_mb": large_mb,
    }


async def _compact(keys):
    """Seconds, and the manager's peak memory."""
    async with _paused_topic({"cleanup.policy": "compact", "segment.ms": "10000"}) as (
        stack,
        _,
        session,
        segments,
    ):
        records = await asyncio.to_thread(_fill, stack.bootstrap, keys)
        copies = await _until(
            segments, lambda listed: listed and listed[-1].end_offset == records - 1
        )
        await asyncio.sleep(10)  # until the last one is released
        started_s = time.monotonic()
        await resume(session, "t")
        left = await _until(segments, lambda listed: listed[-1].rewrite.compacted_below == records)
        seconds = time.monotonic() - started_s
        before, after = (
            sum(each.segment_size_bytes for each in listed) for listed in (copies, left)
        )
        assert after < 0.9 * before
        status = await asyncio.to_thread(
            Path(f"/proc/{stack.supervisor.child('manager').pid}/status").read_text
        )
        return seconds, int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 / 1e6


def _fill(bootstrap, keys):
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "linger.ms": 100,
            "enable.idempotence": True,
            "log_level": 0,
        }
    )
    numbers = [range(keys), range(0, keys, 5)]
    for number in (each for some in numbers for each in some):
        while True:
            try:
                producer.produce("t", bytes(20), b"%d" % number)
                break
            except BufferError:
                producer.poll(0.05)
    assert not producer.flush(_DEADLINE_S)
    return sum(map(len, numbers))


PARTS = {"replay": replay, "compaction": compaction}
