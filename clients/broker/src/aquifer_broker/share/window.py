"""The delivery state machine of one share partition, without I/O.

The state is a list of adjacent *ranges* (`span` in the code), each of consecutive offsets that are
in the same state. `first` and `last` are always inclusive. To *archive* offsets is to make them
complete without a delivery being accepted.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from operator import attrgetter
from typing import NamedTuple

from aquifer_core.bounds.coordination import DELIVERY_RANGES
from aquifer_core.cluster_metadata.groups import DeliveryRange
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.values import GroupError
from aquifer_broker.coordination.limits import check


class AcknowledgeType(IntEnum):
    """Kafka's acknowledgement types; GAP marks an offset without a record."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


class Acknowledgement(NamedTuple):
    """One outcome for consecutive offsets, inclusive."""

    first: int
    last: int
    kind: AcknowledgeType


class Batch(NamedTuple):
    """The offsets of a record batch. Control batches and aborted ones are not deliverable."""

    first: int
    last: int
    deliverable: bool = True


class Acquired(NamedTuple):
    """Offsets locked for a member, with the protocol's field names."""

    first_offset: int
    last_offset: int
    delivery_count: int


class DeliverySettings(NamedTuple):
    """The group configs that govern delivery."""

    lock_ms: int
    delivery_limit: int
    max_locks: int


@dataclass(slots=True)
class _Range:
    first: int
    last: int
    deliveries: int = 0
    complete: bool = False
    holder: str | None = None
    deadline_ms: int = 0

    @property
    def is_available(self) -> bool:
        return not self.complete and self.holder is None

    def matches(self, other: _Range) -> bool:
        """Returns whether two ranges are in the same state, so that they can be merged."""
        if self.complete or other.complete:
            return self.complete and other.complete
        same_lock = (self.holder, self.deadline_ms) == (other.holder, other.deadline_ms)
        return same_lock and self.deliveries == other.deliveries


class DeliveryWindow:
    """The records from `start_offset` up to `end_offset`, each available, acquired or complete.

    A record is *available* until a fetch *acquires* it, which locks it for one member and counts a
    delivery. The record becomes *complete* when that member accepts or rejects it. It becomes
    available again if the member releases it, the member's share session ends or the lock expires;
    at the delivery limit it becomes complete instead. Offsets with nothing to deliver, such as
    markers and aborted batches, become complete without a delivery. The start offset advances over
    the complete records at the front of the window.

    The window takes new records only while it spans fewer than `max_locks` offsets, which bounds
    the state that must be stored. The cost is that one incomplete record at the front of a full
    window holds up all records beyond the window. An acquisition is not stored, so that a fetch
    need not wait for a write. A new leader therefore offers the acquired records again, and does
    not count their interrupted delivery.

    Attributes:
        revision: Counts changes that must be stored. Acquisitions are not stored, as in Kafka.
        exhausted: Counts records archived at the delivery limit.
    """

    def __init__(
        self, start_offset: int, ranges: Iterable[DeliveryRange], settings: DeliverySettings
    ) -> None:
        self.start_offset = start_offset
        self.settings = settings
        self.revision = 0
        self.exhausted = 0
        self._ranges = [_Range(*stored) for stored in ranges]

    @property
    def end_offset(self) -> int:
        """The first offset that was never acquired."""
        return self._ranges[-1].last + 1 if self._ranges else self.start_offset

    def snapshot(self) -> tuple[DeliveryRange, ...]:
        """The state to store; deliveries in progress do not count."""
        return tuple(
            DeliveryRange(
                span.first,
                span.last,
                span.deliveries if span.holder is None else span.deliveries - 1,
                span.complete,
            )
            for span in self._ranges
        )

    def next_offset(self) -> int | None:
        """The lowest offset that can be acquired; None if the window is full."""
        for span in self._ranges:
            if span.is_available:
                return span.first
        return self.end_offset if self._room() > 0 else None

    def acquire(
        self,
        member_id: str,
        fetch_offset: int,
        batches: Iterable[Batch],
        *,
        max_records: int,
        now_ms: int,
        exact: bool = False,
    ) -> list[Acquired]:
        """Locks up to `max_records` available records for a member, and returns their offsets.

        `batches` were read from the log at `fetch_offset`, which an earlier call of `next_offset`
        returned. Unless `exact` is set, `max_records` and the window's size limit are rounded up to
        the end of a batch.
        """
        acquired: list[Acquired] = []
        for span in self._available(fetch_offset, batches, exact=exact):
            # A record on its last delivery is acquired alone. Otherwise a poison record would use
            # up the last delivery of the records that are acquired with it.
            is_last_attempt = span.deliveries >= max(2, self.settings.delivery_limit - 1)
            if is_last_attempt:
                if acquired:
                    break
                max_records = 1
            if exact or is_last_attempt:
                # This shortens `span` in place, to at most `max_records` offsets.
                self._split(min(span.first + max_records, span.last + 1))
            span.deliveries += 1
            span.holder, span.deadline_ms = member_id, now_ms + self.settings.lock_ms
            # Adjacent offsets with the same delivery count are returned as one entry.
            extends_previous = (
                acquired
                and acquired[-1].last_offset == span.first - 1
                and acquired[-1].delivery_count == span.deliveries
            )
            first = acquired.pop().first_offset if extends_previous else span.first
            acquired.append(Acquired(first, span.last, span.deliveries))
            max_records -= span.last - span.first + 1
            if max_records <= 0:
                break
        self._normalize()
        return acquired

    def acknowledge(
        self, member_id: str, acknowledgements: Sequence[Acknowledgement], now_ms: int
    ) -> None:
        """Applies all acknowledgements or none. Offsets below the start offset are ignored.

        Raises:
            GroupError: The member does not hold one of the records, or the window would have too many ranges.
        """
        self._check_splits(acknowledgements)
        try:
            for span, kind in self._held(member_id, acknowledgements):
                if kind is AcknowledgeType.RENEW:
                    span.deadline_ms = now_ms + self.settings.lock_ms
                else:
                    self._unlock(span, complete=kind is not AcknowledgeType.RELEASE)
        finally:
            self._normalize()

    def _check_splits(self, acknowledgements: Sequence[Acknowledgement]) -> None:
        """Raises `GroupError` if the acknowledgements would split the window into too many ranges.

        An acknowledgement adds at most two ranges: one at its first offset, and one after its last.
        The exact number of added ranges is computed only if that estimate exceeds the limit.
        """
        if len(self._ranges) + 2 * len(acknowledgements) > DELIVERY_RANGES.most:
            cuts = {offset for first, last, _ in acknowledgements for offset in (first, last + 1)}
            cuts -= {span.first for span in self._ranges}
            start, end = self.start_offset, self.end_offset
            added_ranges = sum(1 for offset in cuts if start < offset < end)
            if added_ranges:
                check(DELIVERY_RANGES, len(self._ranges) + added_ranges, ErrorCode.invalid_request)

    def _held(
        self, member_id: str, acknowledgements: Sequence[Acknowledgement]
    ) -> list[tuple[_Range, AcknowledgeType]]:
        """Returns each range that the acknowledgements cover, with its type of acknowledgement.

        Ranges are split at the acknowledgements' bounds, but their state is not changed.

        Raises:
            GroupError: An offset has not been delivered, or the member does not hold its lock.
        """
        changes = []
        for first, last, kind in acknowledgements:
            if last >= self.end_offset:
                code = ErrorCode.invalid_request if self._ranges else ErrorCode.invalid_record_state
                raise GroupError(code, f"offset {last} has not been delivered")
            for span in self._between(first, last):
                if span.holder != member_id:
                    raise GroupError(
                        ErrorCode.invalid_record_state,
                        f"this member does not hold offset {span.first}; its lock may have expired",
                    )
                changes.append((span, kind))
        return changes

    def release(self, member_id: str) -> None:
        """Releases all records of a member."""
        self._release(lambda span: span.holder == member_id)

    def expire(self, now_ms: int) -> None:
        """Releases the records whose lock has expired."""
        self._release(lambda span: span.holder is not None and span.deadline_ms <= now_ms)

    def fit(self, log_start_offset: int, log_end_offset: int) -> None:
        """Forgets offsets that retention or a truncation has removed from the log."""
        if self.start_offset < log_start_offset or self.end_offset > log_end_offset:
            self._ranges = self._between(log_start_offset, log_end_offset - 1)
            self.start_offset = min(max(self.start_offset, log_start_offset), log_end_offset)
            self.revision += 1
            self._normalize()

    def _available(self, offset: int, batches: Iterable[Batch], *, exact: bool) -> Iterator[_Range]:
        """Yields the available ranges within the batches, and extends the window over each batch.

        `offset` is where the batches were read from. The iteration stops when the window is full.
        With `exact`, the window may then end in the middle of a batch.
        """
        for first, last, deliverable in batches:
            # There is nothing to deliver in a gap before the batch, or in an undeliverable batch.
            self._archive(offset, first - 1 if deliverable else last)
            offset = max(offset, last + 1)
            if (room := self._room()) > 0:
                self._extend(min(last, self.end_offset + room - 1) if exact else last)
            yield from (span for span in self._between(first, last) if span.is_available)
            if last >= self.end_offset:
                return  # The window had no room for the whole batch.

    def _room(self) -> int:
        return self.settings.max_locks - (self.end_offset - self.start_offset)

    def _extend(self, last: int) -> None:
        if last >= self.end_offset:
            self._ranges.append(_Range(self.end_offset, last))

    def _archive(self, first: int, last: int) -> None:
        if first <= last:
            self._extend(last)
            for span in self._between(first, last):
                if span.is_available:
                    self._unlock(span, complete=True)

    def _release(self, selects: Callable[[_Range], bool]) -> None:
        for span in filter(selects, self._ranges):
            self._unlock(span, complete=False)
        self._normalize()

    def _unlock(self, span: _Range, *, complete: bool) -> None:
        if not complete and span.deliveries >= self.settings.delivery_limit:
            complete = True
            self.exhausted += span.last - span.first + 1
        span.complete, span.holder, span.deadline_ms = complete, None, 0
        self.revision += 1

    def _between(self, first: int, last: int) -> list[_Range]:
        return self._ranges[self._split(first) : self._split(last + 1)]

    def _split(self, offset: int) -> int:
        """Makes a range start at `offset` and returns its index. The original keeps the lower part."""
        index = bisect_left(self._ranges, offset, key=attrgetter("first"))
        if index and (lower := self._ranges[index - 1]).last >= offset:
            self._ranges.insert(index, replace(lower, first=offset))
            lower.last = offset - 1
        return index

    def _normalize(self) -> None:
        """Merges neighbouring ranges in the same state, and drops complete ranges from the front."""
        merged: list[_Range] = []
        for span in self._ranges:
            if not merged and span.complete:
                self.start_offset = span.last + 1
            elif merged and merged[-1].matches(span):
                merged[-1].last = span.last
            else:
                merged.append(span)
        self._ranges = merged
