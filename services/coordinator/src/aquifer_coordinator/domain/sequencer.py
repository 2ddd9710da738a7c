"""Decides on batches, markers and bounds, without I/O. Every decision is an entry of the open round."""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    TimestampType,
    patch_header,
    patch_max_timestamp_and_type,
)
from aquifer_core.journal.commits import Code, Commit, EndRequest, Result
from aquifer_core.journal.entries import (
    Bounds,
    Kind,
    Marker,
    Outcome,
    batch_of,
    decode_floor,
    encode_floor,
)
from aquifer_core.journal.logs import NO_LOG, LogKey
from aquifer_core.journal.placeholder import encoded_coordinates
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.store import Checkpoint, Chunk, StoredLog
from aquifer_core.ports import Clock
from aquifer_core.producers.errors import ProducerError
from aquifer_core.producers.gaps import UnknownProducers, has_sequence_gap
from aquifer_core.producers.values import AppendOrigin
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_coordinator.domain.log import CoordinatedLog, Published
from aquifer_coordinator.domain.results import Remembered, RememberedResults, wal_epoch_of

_BATCH: Final = bytes((Kind.BATCH,))
_PRODUCER_EXPIRATION_MS: Final = 86_400_000
_EARLY: Final = Result(Code.EARLY)
_UNKNOWN: Final = Result(Code.UNKNOWN_TOPIC_OR_PARTITION)
# An earlier attempt may have succeeded.
_BELOW_FLOOR: Final = Result(Code.REQUEST_TIMED_OUT)

Verdict = Callable[[LogKey, RecordBatch], int]
"""Whether a batch may begin a transaction in a log: NONE, EARLY or an error code."""


class ClosedRound(NamedTuple):
    """A round to write, and what to publish afterwards. `round` is None if nothing was decided."""

    previous: Head
    round: Round | None
    published: Sequence[tuple[CoordinatedLog, Published]]


class Sequencer:
    """The state of a shard. It is ahead of the journal, and must be discarded if a round cannot be written.

    Attributes:
        logs: Those that are loaded. The others are unknown.
        open_bytes: Size of the open round.
    """

    def __init__(self, term: int, floor: int, clock: Clock) -> None:
        self.logs: dict[LogKey, CoordinatedLog] = {}
        self.head = Head()
        self.floor = floor
        self.open_bytes = 0
        self._term = term
        self._clock = clock
        self._wal_epoch = floor + 1
        self._results = RememberedResults()
        self._unknown = UnknownProducers()
        self._body: list[bytes] = []
        self._touched: dict[CoordinatedLog, None] = {}
        self._unsaved: dict[CoordinatedLog, None] = {}

    def load(self, stored: Iterable[StoredLog]) -> None:
        """Adds logs from the checkpoint, unless they are loaded."""
        for each in stored:
            if each.key not in self.logs:
                self.logs[each.key] = CoordinatedLog(each)

    def commit(self, commits: Iterable[Commit], verdict: Verdict) -> list[Result]:
        """Decides on batches in order."""
        now_ms = self._clock.now_ms()
        try:
            return [self._commit(each, verdict, now_ms) for each in commits]
        finally:
            self._results.forget_indexes()

    def is_open(self, key: LogKey, batch: RecordBatch) -> bool:
        """Whether the log has an open transaction of the batch's producer and epoch."""
        log = self.logs.get(key)
        entry = None if log is None else log.producers.get(batch.producer_id)
        if entry is None or entry.txn_first_offset is None:
            return False
        return entry.epoch == batch.producer_epoch

    def end_transaction(self, key: LogKey, request: EndRequest) -> Result:
        """Appends a marker, unless it would decide an earlier transaction whose own marker is lost."""
        if (log := self.logs.get(key)) is None:
            return _UNKNOWN
        entry = log.producers.get(request.producer_id)
        if entry and entry.txn_first_offset is not None and entry.epoch < request.batch_epoch:
            return Result(Code.INVALID_PRODUCER_EPOCH)
        marker = Marker(
            log.end_offset,
            log.bounds.leader_epoch,
            self._clock.now_ms(),
            request.producer_id,
            request.producer_epoch,
            request.coordinator_epoch,
            request.commit,
        )
        batch = marker.batch()
        try:
            log.producers.check(batch, AppendOrigin.COORDINATOR, marker.record)
        except ProducerError as error:
            return Result(error.kafka_error_code)
        log.append(marker.encode(), batch, marker.timestamp_ms, self._wal_epoch)
        self._record(log, marker.encode())
        return Result(Code.NONE, marker.offset)

    def raise_bounds(self, key: LogKey, proposed: Bounds) -> None:
        """Takes a home's bounds as far as they are higher, unless a later home has spoken."""
        if (log := self.logs.get(key)) is None or proposed.leader_epoch < log.bounds.leader_epoch:
            return
        if max(proposed.log_start_offset, proposed.released_offset) > log.published.end_offset:
            return
        before = log.bounds
        released = proposed if proposed.released_offset > before.released_offset else before
        bounds = released._replace(
            leader_epoch=proposed.leader_epoch,
            log_start_offset=max(before.log_start_offset, proposed.log_start_offset),
        )
        if bounds != before:
            log.bounds = bounds
            self._record(log, bounds.encode())

    def advance(self, wal_epoch: int, floor: int) -> None:
        """Follows the cluster's WAL epoch and floor."""
        self._wal_epoch = max(self._wal_epoch, wal_epoch, floor + 1)
        if floor > self.floor:
            self._raise_floor(floor)
            self._write(NO_LOG, encode_floor(floor))

    def close_round(self) -> ClosedRound:
        """Ends the open round."""
        previous = self.head
        if not self._body:
            return ClosedRound(previous, None, ())
        closed = Round.after(previous, self._term, self._wal_epoch, b"".join(self._body))
        self._body, self.open_bytes = [], 0
        return ClosedRound(previous, closed, self._closed(closed))

    def replay(self, written: Round, *, is_checkpointed: bool) -> None:
        """Applies a round of an earlier owner. Load its logs first, unless it is checkpointed.

        Raises:
            CorruptDataError: It does not continue a log.
        """
        self._wal_epoch = max(self._wal_epoch, written.wal_epoch)
        for key, entry in written.entries():
            log = None if is_checkpointed else self.logs.get(key)
            if entry[0] == Kind.OUTCOME:
                outcome = Outcome.decode(entry)
                self._results.add(outcome.coordinates, outcome[1:])
            elif entry[0] == Kind.FLOOR:
                self._raise_floor(max(self.floor, decode_floor(entry)))
            elif entry[0] != Kind.BOUNDS:
                self._replay_append(log, entry)
            elif log is not None:
                log.bounds = Bounds.decode(entry)
                self._touched[log] = None
        for log, published in self._closed(written):
            log.published = published

    def checkpoint(self) -> tuple[Checkpoint, Collection[CoordinatedLog]]:
        """The changes since the last checkpoint, and their logs. The open round must be empty."""
        assert not self._body
        unsaved, self._unsaved = self._unsaved, {}
        logs: list[StoredLog] = []
        chunks: list[Chunk] = []
        for log in unsaved:
            log.producers.remove_expired(expiry_time_ms(self._clock), _PRODUCER_EXPIRATION_MS)
            stored, added = log.save()
            logs.append(stored)
            chunks += added
        sequence = self.head.sequence
        return Checkpoint(sequence=sequence, floor=self.floor, logs=logs, chunks=chunks), unsaved

    def _commit(self, commit: Commit, verdict: Verdict, now_ms: int) -> Result:
        if (log := self.logs.get(commit.key)) is None:
            return _UNKNOWN
        stored = encoded_coordinates(commit.placeholder)
        if (wal_epoch := wal_epoch_of(stored)) <= self.floor:
            return _BELOW_FLOOR
        if (result := self._results.find(stored)) is None:
            batch = RecordBatch(commit.placeholder)
            result = self._refusal(log, commit, batch, verdict)
            if result is not None and result[0] == Code.EARLY:
                return _EARLY
            self._wal_epoch = max(self._wal_epoch, wal_epoch)
            if result is None:
                result = self._append(log, commit, batch, wal_epoch, now_ms)
            else:
                self._write(log.key, Outcome(stored, *result).encode())
            self._results.add(stored, result)
        return Result(*result, log.bounds.log_start_offset)

    def _refusal(
        self, log: CoordinatedLog, commit: Commit, batch: RecordBatch, verdict: Verdict
    ) -> Remembered | None:
        """The result of a batch that is not appended now."""
        if self._is_early(log, commit, batch):
            return Code.KAFKA_STORAGE_ERROR if commit.is_last_try else Code.EARLY, -1, -1
        try:
            original = log.producers.check(batch, AppendOrigin.CLIENT)
        except ProducerError as error:
            return error.kafka_error_code, -1, -1
        if original is not None:
            time_ms = original.timestamp_ms if commit.log_append_time else -1
            return Code.NONE, original.first_offset, time_ms
        if batch.is_transactional and not self.is_open(log.key, batch):
            code = verdict(log.key, batch)
            return (code, -1, -1) if code else None
        return None

    def _is_early(self, log: CoordinatedLog, commit: Commit, batch: RecordBatch) -> bool:
        """Whether an earlier batch of the producer, which may be at another broker, is missing."""
        if batch.producer_id < 0:
            before = self._results.find(commit.predecessor) if commit.has_predecessor else None
            return commit.has_predecessor and (before is None or before[0] != Code.NONE)
        entry = log.producers.get(batch.producer_id)
        if not has_sequence_gap(entry, batch):
            return False
        if commit.has_predecessor or not commit.is_last_try:
            return True
        # Producer state refuses a known producer's gap.
        stored = encoded_coordinates(commit.placeholder)
        return entry is None and not self._unknown.is_oldest(log.key, batch, stored)

    def _append(
        self, log: CoordinatedLog, commit: Commit, batch: RecordBatch, wal_epoch: int, now_ms: int
    ) -> Remembered:
        offset, time_ms = log.end_offset, now_ms if commit.log_append_time else -1
        placeholder = bytearray(commit.placeholder)
        patch_header(placeholder, 0, offset, log.bounds.leader_epoch)
        if commit.log_append_time:
            patch_max_timestamp_and_type(placeholder, 0, now_ms)
        entry = _BATCH + placeholder
        timestamp_ms = now_ms if commit.log_append_time else batch.max_timestamp_ms
        log.append(entry, batch, timestamp_ms, wal_epoch)
        self._record(log, entry)
        return Code.NONE, offset, time_ms

    def _replay_append(self, log: CoordinatedLog | None, entry: bytes) -> None:
        batch, wal_epoch = batch_of(entry), self._wal_epoch
        if entry[0] == Kind.BATCH:
            stored = encoded_coordinates(entry[1:])
            wal_epoch = wal_epoch_of(stored)
            is_stamped = batch.timestamp_type is TimestampType.LOG_APPEND_TIME
            time_ms = batch.max_timestamp_ms if is_stamped else -1
            self._results.add(stored, (Code.NONE, batch.base_offset, time_ms))
        if log is None:
            return
        if batch.base_offset != log.end_offset:
            raise CorruptDataError(
                f"the journal continues log {log.key.hex()} at offset {batch.base_offset}, not at its"
                f" end {log.end_offset}; run aquifer metadata rebuild"
            )
        log.append(entry, batch, batch.max_timestamp_ms, wal_epoch)
        self._touched[log] = None

    def _raise_floor(self, floor: int) -> None:
        self.floor = floor
        self._results.forget_files(floor)

    def _record(self, log: CoordinatedLog, entry: bytes) -> None:
        self._touched[log] = None
        self._write(log.key, entry)

    def _write(self, key: LogKey, entry: bytes) -> None:
        self._body += (key, entry)
        self.open_bytes += len(key) + len(entry)

    def _closed(self, closed: Round) -> list[tuple[CoordinatedLog, Published]]:
        touched, self._touched, self.head = self._touched, {}, closed.head
        self._unsaved |= touched
        for log in touched:
            log.last_wal_epoch = closed.wal_epoch
        sequence = closed.head.sequence
        return [(log, Published(sequence, log.bounds, log.end_offset)) for log in touched]
