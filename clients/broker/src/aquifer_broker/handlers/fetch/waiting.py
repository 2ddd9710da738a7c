"""A consumer's fetch waits for its partitions to grow (Kafka's DelayedFetch)."""

import asyncio
from math import inf

from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.batch_layout import BATCH_HEADER_BYTES

from aquifer_broker.handlers.fetch.read import PartitionRead
from aquifer_broker.handlers.fetch.session import FetchSession, SessionEntry
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.protocol.client import Client


async def wait_for_records(
    session: FetchSession,
    isolation: FetchIsolation,
    missing_bytes: int,
    deadline_s: float,
    client: Client,
) -> None:
    """Returns when enough new bytes are readable, at the deadline, or when the client disconnects."""
    wakeup = asyncio.Event()
    moved: set[SessionEntry] = set()
    new_bytes: dict[SessionEntry, int] = {}
    is_due = False

    def on_moved(entry: SessionEntry) -> None:
        # An append that is not committed yet must not cost a switch of tasks.
        if moved:
            moved.add(entry)
        elif _has_news(entry.read, isolation):
            moved.add(entry)
            wakeup.set()

    def expire() -> None:
        nonlocal is_due
        is_due = True
        wakeup.set()

    for entry in session.changed:
        on_moved(entry)
    session.on_moved = on_moved
    unwatch = client.watch(wakeup.set)
    timer = asyncio.get_running_loop().call_at(deadline_s, expire)
    try:
        while not (is_due or client.long_polls_ended):
            while moved:
                entry = moved.pop()
                missing_bytes += new_bytes.get(entry, 0)
                new_bytes[entry] = _new_bytes(entry.read, isolation, missing_bytes)
                missing_bytes -= new_bytes[entry]
                if missing_bytes <= 0:
                    return
            wakeup.clear()
            await wakeup.wait()
    except AquiferError:
        # The next read reports a failed disk.
        return
    finally:
        timer.cancel()
        unwatch()
        session.on_moved = None


def _has_news(read: PartitionRead | None, isolation: FetchIsolation) -> bool:
    if read is None or read.hosted is None or read.offsets is None:
        return False
    return read.hosted.log.upper_bound(isolation) > read.offsets.bound(isolation) or _is_stale(read)


def _is_stale(read: PartitionRead) -> bool:
    """Whether the read might fail now."""
    hosted, before = read.hosted, read.offsets
    return (
        hosted is None
        or before is None
        or hosted.leader_epoch != read.leader_epoch
        or not hosted.serves_consumers
        or hosted.log.local_log_start_offset != before.local_log_start_offset
    )


def _new_bytes(read: PartitionRead | None, isolation: FetchIsolation, missing_bytes: int) -> int:
    """The bytes committed since a read; all that are missing if it would now fail or be cut short."""
    if read is None or read.hosted is None or read.offsets is None:
        return 0
    if _is_stale(read):
        return missing_bytes
    log, old_bound = read.hosted.log, read.offsets.bound(isolation)
    if (bound := log.upper_bound(isolation)) <= old_bound:
        return 0
    # A first batch is returned whatever its size.
    room_bytes = read.target.max_bytes - read.available_bytes if read.available_bytes else inf
    if missing_bytes <= min(BATCH_HEADER_BYTES, room_bytes) or log.rolled_between(old_bound, bound):
        return missing_bytes
    return int(max(0, min(room_bytes, log.size_between(old_bound, bound))))
