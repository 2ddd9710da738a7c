"""Where a producer's batch is validated: on the event loop, or on threads for batches of its cost.

A batch starts in the cheapest lane that its header allows, and starts over in the next one if it turns out
to cost more. Cheap batches therefore never queue behind expensive ones.
"""

import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from aquifer_core.bounds.bound import Bound
from aquifer_core.bounds.records import (
    BLOCKS_PER_BATCH,
    DECOMPRESSED_BATCH,
    HEADERS_PER_BATCH,
    HEADERS_PER_RECORD,
    RECORDS_PER_BATCH,
    RENUMBERED_RECORDS,
)
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.work_meter import WorkMeter

from aquifer_broker.log.errors import InvalidRecordError, RecordTooLargeError

_PAUSE_EVERY: Final = 128


class LaneOverrunError(Exception):
    """The batch costs more than its lane allows."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Lane:
    """A place where batches are validated, with the maximum cost of a batch there.

    Attributes:
        size_bytes: Maximum size of the decompressed records.
        compress_bytes: Maximum bytes to compress at a fast level.
        threads: The lane's own pool, whose size bounds the memory of decompressed batches. None means the event loop.
        threads_per_client: How many of its threads one user at one address may occupy or wait for.
    """

    size_bytes: int
    compress_bytes: float
    records: int
    headers: int
    blocks: int
    threads: ThreadPoolExecutor | None = None
    threads_per_client: int = 1


INLINE: Final = Lane(
    size_bytes=2 << 20, compress_bytes=16 << 10, records=10_000, headers=50_000, blocks=1000
)
SMALL: Final = Lane(
    size_bytes=64 << 10,
    compress_bytes=64 << 10,
    records=2000,
    headers=10_000,
    blocks=100,
    threads=ThreadPoolExecutor(1, thread_name_prefix="validate-small"),
)
MEDIUM: Final = Lane(
    size_bytes=2 << 20,
    compress_bytes=2 << 20,
    records=20_000,
    headers=100_000,
    blocks=1000,
    threads=ThreadPoolExecutor(2, thread_name_prefix="validate-medium"),
    threads_per_client=2,
)
LARGE: Final = Lane(
    size_bytes=DECOMPRESSED_BATCH.most,
    compress_bytes=float("inf"),
    records=RECORDS_PER_BATCH.most,
    headers=HEADERS_PER_BATCH.most,
    blocks=BLOCKS_PER_BATCH.most,
    threads=ThreadPoolExecutor(2, thread_name_prefix="validate-large"),
)
"""The last lane, which takes every valid batch."""


def check_limit(bound: Bound, amount: int, kind: type[InvalidRequestError]) -> None:
    """Raises an error of the class `kind` if `amount` exceeds the bound."""
    if amount > bound.most:
        raise kind(bound.refusal(amount).message, metadata={"limit": bound.name})


class LaneMeter(WorkMeter):
    """Measures one attempt to validate a batch, and enforces the limits of the batch and of its lane.

    In a thread the meter releases the GIL often, with `time.sleep(0)`. The event loop would
    otherwise wait 5 ms for the GIL after each system call.
    """

    __slots__ = ("_blocks", "_headers", "_next_check", "decompressed_bytes", "lane")

    def __init__(self, lane: Lane) -> None:
        self.lane = lane
        self.decompressed_bytes = 0
        self._headers = self._blocks = self._next_check = 0

    def add_headers(self, count: int, records: int = 1) -> None:
        """Counts the headers of `records` records that have `count` headers each.

        For speed, it checks the limits and releases the GIL only every few hundred headers.

        Raises:
            InvalidRecordError: A record has too many headers.
            RecordTooLargeError: The batch has too many headers for any lane.
            LaneOverrunError: The batch has too many headers for this lane.
        """
        self._headers += count * records
        if self._headers > self._next_check:
            check_limit(HEADERS_PER_RECORD, count, InvalidRecordError)
            check_limit(HEADERS_PER_BATCH, self._headers, RecordTooLargeError)
            if self._headers > self.lane.headers:
                raise LaneOverrunError
            if self.lane.threads is not None:
                time.sleep(0)
            self._next_check = min(self._headers + 4 * _PAUSE_EVERY, HEADERS_PER_BATCH.most)

    def add_block(self) -> None:
        self._blocks += 1
        check_limit(BLOCKS_PER_BATCH, self._blocks, InvalidRecordError)
        if self._blocks > self.lane.blocks:
            raise LaneOverrunError

    def needs_renumbering(self, records: int) -> None:
        check_limit(RENUMBERED_RECORDS, records, InvalidRecordError)

    def paced[T](self, records: Iterable[T]) -> Iterable[T]:
        return records if self.lane.threads is None else _with_pauses(records)


def _with_pauses[T](items: Iterable[T]) -> Iterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if not number % _PAUSE_EVERY:
            time.sleep(0)
