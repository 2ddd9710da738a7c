"""Lets a consumer's fetch wait for its partitions to grow (Kafka's DelayedFetch).

A read's *bound* is the high watermark, or the last stable offset for read_committed.
"""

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
    """Waits until the session's partitions have `missing_bytes` more to read than at their last read.

    It also returns at the deadline, when the client's long polls are ended (as on a disconnect),
    and when a partition has changed so that the next read might fail, as after a leader change.
    """
    wakeup = asyncio.Event()
    # The entries whose partitions have changed, and whose new bytes are not counted yet.
    moved: set[SessionEntry] = set()
    # The bytes that each entry has gained since its last read, as last counted.
    new_bytes: dict[SessionEntry, int] = {}
    is_expired = False

    def on_moved(entry: SessionEntry) -> None:
        """Queues a changed entry for counting, and wakes the task if the entry has news."""
        # `_has_news` keeps an uncommitted append from waking the task. That check is needless while
        # `moved` has entries, since the task is then about to run anyway.
        if moved:
            moved.add(entry)
        elif _has_news(entry.read, isolation):
            moved.add(entry)
            wakeup.set()

    def expire() -> None:
        nonlocal is_expired
        is_expired = True
        wakeup.set()

    for entry in session.changed:
        on_moved(entry)
    session.on_moved = on_moved
    unwatch = client.watch(wakeup.set)
    timer = asyncio.get_running_loop().call_at(deadline_s, expire)
    try:
        while not (is_expired or client.long_polls_ended):
            while moved:
                entry = moved.pop()
                # The entry's new count replaces its earlier one.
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
    """Returns whether the partition has changed so that repeating the read might fail."""
    hosted, before = read.hosted, read.offsets
    return (
        hosted is None
        or before is None
        or hosted.leader_epoch != read.leader_epoch
        or not hosted.serves_consumers
        or hosted.log.local_log_start_offset != before.local_log_start_offset
    )


def _new_bytes(read: PartitionRead | None, isolation: FetchIsolation, missing_bytes: int) -> int:
    """Returns the bytes that became readable since `read`, up to the partition's limit.

    If the wait should end whatever the exact size is, it returns `missing_bytes`, the amount that
    the fetch still waits for.
    """
    if read is None or read.hosted is None or read.offsets is None:
        return 0
    if _is_stale(read):
        return missing_bytes  # The next read might fail, and the consumer should hear of it.
    log, old_bound = read.hosted.log, read.offsets.bound(isolation)
    if (bound := log.upper_bound(isolation)) <= old_bound:
        return 0
    # What is left of the partition's limit. If the read found nothing, there is no limit, because a
    # first batch is returned whatever its size.
    room_bytes = read.target.max_bytes - read.available_bytes if read.available_bytes else inf
    any_batch_is_enough = missing_bytes <= min(BATCH_HEADER_BYTES, room_bytes)
    # A read ends with its segment, so after a roll more waiting would not enlarge the response.
    if any_batch_is_enough or log.rolled_between(old_bound, bound):
        return missing_bytes
    return int(max(0, min(room_bytes, log.size_between(old_bound, bound))))
