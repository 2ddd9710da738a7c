"""Orders batches, markers and changes of log bounds, without I/O. Every decision becomes an entry
of the journal's open round.
"""

import itertools
import secrets
from collections import deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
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
    Notice,
    Outcome,
    batch_of,
    encode_floor,
)
from aquifer_core.journal.logs import NO_LOG, LogKey, log_name
from aquifer_core.journal.placeholder import encoded_coordinates
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.store import Checkpoint, Chunk, StoredLog
from aquifer_core.ports import Clock
from aquifer_core.producers.errors import ProducerError
from aquifer_core.producers.gaps import UnknownProducers, has_sequence_gap
from aquifer_core.producers.values import AppendOrigin
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_coordinator.domain.log import CoordinatedLog, PublishedState, SnapshotBudget
from aquifer_coordinator.domain.results import RememberedResult, RememberedResults, wal_epoch_of

_BATCH: Final = bytes((Kind.BATCH,))
# An idle shard raises its floor only this often. Each rise costs a round, a mirror object, a checkpoint and a manager's
# listings, and without commits it frees only uncommitted files.
_IDLE_FLOOR_MS: Final = 180_000
# Work is counted in scans of one producer. A step takes a few milliseconds.
_STEP_WORK: Final = 20_000
_LOG_WORK: Final = 40
_PATIENCE_MS: Final = 1_000
_NONE: Final = int(Code.NONE)
_NO_LOG_STATE: Final = frozenset({Kind.OUTCOME, Kind.NOTICE})
_EARLY: Final = Result(Code.EARLY)
_UNKNOWN: Final = Result(Code.UNKNOWN_TOPIC_OR_PARTITION)
_UNREADABLE: Final = Result(Code.NOT_ENOUGH_REPLICAS)
# A timeout tells the producer that an earlier attempt may have succeeded.
_WRONG_EPOCH: Final = Result(Code.REQUEST_TIMED_OUT)

TransactionCheck = Callable[[LogKey, RecordBatch], int]
"""Checks whether a batch may begin a transaction in a log, and returns NONE, EARLY or an error code."""


class ClosedRound(NamedTuple):
    """A round that is ready to write, and the log states to publish afterwards.

    `round` is None if nothing was decided.
    """

    previous: Head
    round: Round | None
    published: Sequence[tuple[CoordinatedLog, PublishedState]]


@dataclass(slots=True)
class _Draft:
    """A checkpoint to which logs are still being added."""

    sequence: int
    floor: int
    logs: list[StoredLog] = field(default_factory=list)
    amended: list[StoredLog] = field(default_factory=list)
    chunks: list[Chunk] = field(default_factory=list)
    budget: SnapshotBudget = field(default_factory=SnapshotBudget)


class Sequencer:
    """Assigns offsets in the logs of one shard.

    It is ahead of the journal, and must be discarded if a round cannot be written.

    Attributes:
        logs: The loaded logs. Requests for any other get UNKNOWN_TOPIC_OR_PARTITION.
        head: The last closed round.
        wal_epoch: The cluster's current WAL epoch. Files of a later one are refused.
        open_bytes: Size of the open round.
    """

    def __init__(
        self,
        term: int,
        head: Head,
        wal_epoch: int,
        results: RememberedResults,
        *,
        clock: Clock,
        producer_expiration_ms: int,
    ) -> None:
        self.logs: dict[LogKey, CoordinatedLog] = {}
        self.head = head
        self.results: Final = results
        self.wal_epoch = max(wal_epoch, results.floor + 1)
        self.open_bytes = 0
        self._term = term
        self._clock = clock
        self._producer_expiration_ms = producer_expiration_ms
        # Versions start at random, because a broker may still hold one from another owner.
        self._versions = itertools.count(secrets.randbits(62))
        self._unknown = UnknownProducers()
        self._body: list[bytes] = []
        self._touched: dict[CoordinatedLog, None] = {}
        self._unsaved: dict[CoordinatedLog, None] = {}
        self._saving: Collection[CoordinatedLog] = ()
        self._to_save: dict[CoordinatedLog, None] = {}
        self._draft: _Draft | None = None
        self._replayed: dict[CoordinatedLog, None] = {}
        # The last epoch with a commit. Files may also have been written while the shard had no owner.
        self._busy_epoch = wal_epoch

    def load(self, stored: Iterable[StoredLog]) -> None:
        """Adds logs from the checkpoint, unless they are loaded."""
        for stored_log in stored:
            if stored_log.key not in self.logs:
                self.logs[stored_log.key] = CoordinatedLog(stored_log, next(self._versions))

    def unload(self, is_idle: Callable[[LogKey], bool]) -> None:
        """Drops the idle logs that the stored checkpoint describes in full."""
        changed = {*self._touched, *self._unsaved, *self._saving}
        for key in [key for key, log in self.logs.items() if log not in changed and is_idle(key)]:
            del self.logs[key]

    def commit(
        self,
        commits: Iterable[Commit],
        batches: Iterable[RecordBatch],
        verify: TransactionCheck,
        unreadable: Container[LogKey] = (),
    ) -> list[Result]:
        """Appends or refuses each commit, in order, and returns the results.

        `batches` are the commits' parsed placeholders. Commits to an `unreadable` log get NOT_ENOUGH_REPLICAS.
        A producer's batch is EARLY while its log's producers are not loaded, also on its last try.
        """
        now_ms = self._clock.now_ms()
        self._busy_epoch = self.wal_epoch
        results = [
            _UNREADABLE if commit.key in unreadable else self._commit(commit, batch, verify, now_ms)
            for commit, batch in zip(commits, batches, strict=True)
        ]
        self.results.forget_indexes()
        return results

    def is_open(self, key: LogKey, batch: RecordBatch) -> bool:
        """Whether the log has an open transaction of the batch's producer and epoch."""
        log = self.logs.get(key)
        producer = None if log is None else log.producers.summary(batch.producer_id)
        if producer is None or producer.current_txn_first_offset < 0:
            return False
        return producer.producer_epoch == batch.producer_epoch

    def end_transaction(self, key: LogKey, request: EndRequest) -> Result:
        """Appends a marker, unless it would decide an earlier transaction whose own marker is lost.

        A log whose producers could not be loaded gets NOT_ENOUGH_REPLICAS.
        """
        if (log := self.logs.get(key)) is None:
            return _UNKNOWN
        if not log.has_producers:
            return _UNREADABLE
        entry = log.producers.peek(request.producer_id)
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
        self._before_change(log)
        log.append(marker.encode(), batch, marker.timestamp_ms, self.wal_epoch)
        self._add_log_entry(log, marker.encode())
        return Result(Code.NONE, marker.offset)

    def add_notices(self, logs: Iterable[tuple[LogKey, int]], request: EndRequest) -> None:
        """Records a transaction's end for its logs in other shards, given with their end offsets (rule J10)."""
        for key, end_offset in logs:
            self._add_entry(key, Notice(end_offset, *request).encode())

    def raise_bounds(self, key: LogKey, proposed: Bounds) -> None:
        """Raises a log's bounds to those that a broker proposes.

        Ignores a stale leader epoch, and offsets past the published end.
        """
        if (log := self.logs.get(key)) is None or proposed == (before := log.bounds):
            return
        highest = max(proposed.log_start_offset, proposed.released_offset)
        if proposed.leader_epoch < before.leader_epoch or highest > log.published.end_offset:
            return
        released = proposed if proposed.released_offset > before.released_offset else before
        bounds = released._replace(
            leader_epoch=proposed.leader_epoch,
            log_start_offset=max(before.log_start_offset, proposed.log_start_offset),
        )
        if bounds != before:
            self._before_change(log)
            log.bounds = bounds
            self._add_log_entry(log, bounds.encode())

    def advance(self, wal_epoch: int, floor: int) -> None:
        """Adopts the cluster's WAL epoch, and its floor: the newest epoch that takes no commits.

        Both are times in milliseconds.
        """
        self.wal_epoch = max(self.wal_epoch, wal_epoch, floor + 1)
        lag_ms, is_idle = floor - self.results.floor, self._busy_epoch <= self.results.floor
        if lag_ms >= (min(_IDLE_FLOOR_MS, 2 * (self.wal_epoch - floor)) if is_idle else 1):
            self.results.raise_floor(floor)
            self._add_entry(NO_LOG, encode_floor(floor))

    def close_round(self) -> ClosedRound:
        """Ends the open round."""
        previous = self.head
        if not self._body:
            return ClosedRound(previous, None, ())
        closed = Round.after(previous, self._term, self.wal_epoch, b"".join(self._body))
        self.head, self._body, self.open_bytes = closed.head, [], 0
        return ClosedRound(previous, closed, self._states_to_publish(closed.wal_epoch))

    def replay(self, wal_epoch: int, entries: Iterable[tuple[LogKey, bytes]]) -> None:
        """Applies a round of an earlier owner to the logs. Load them first.

        Raises:
            CorruptDataError: It does not continue a log.
        """
        now_ms = self._clock.now_ms()
        for key, entry in entries:
            if (log := self.logs.get(key)) is None or entry[0] in _NO_LOG_STATE:
                continue
            if entry[0] == Kind.BOUNDS:
                log.bounds = Bounds.decode(entry)
            else:
                _replay_append(log, entry, wal_epoch, now_ms)
                if not log.has_producers:
                    self._replayed[log] = None
            self._touched[log] = None
        for log, published in self._states_to_publish(wal_epoch):
            log.published = published

    def unapplied(self) -> list[CoordinatedLog]:
        """Returns the logs whose producers must be loaded before the next checkpoint."""
        self._replayed = {log: None for log in self._replayed if log.has_unapplied}
        return list(self._replayed)

    def expire_producers(self, logs: Iterable[CoordinatedLog] | None = None) -> Iterator[None]:
        """Removes expired producers from these logs, or from the changed ones. It yields between short steps."""
        now_ms, expiration_ms = expiry_time_ms(self._clock), self._producer_expiration_ms
        # Waiting a little lets one scan of a log remove many producers.
        overdue_ms = now_ms - expiration_ms - (expiration_ms // 100 if logs is None else 0)
        work = 0
        for log in [*self._unsaved, *self._touched] if logs is None else logs:
            producers = log.producers
            if producers.oldest_ms <= overdue_ms:
                work += len(producers)
                producers.remove_expired(now_ms, expiration_ms)
            work += _STEP_WORK if producers.make_room() else 2
            if work >= _STEP_WORK:
                work = 0
                yield

    def replace_producers(self, logs: Collection[CoordinatedLog]) -> None:
        """Makes the next checkpoint replace the stored producers of these logs."""
        for log in logs:
            log.is_due_whole = True
            self._unsaved[log] = None
        if logs:
            self.restate_floor()  # A checkpoint needs a new round.

    def restate_floor(self) -> None:
        """Adds an entry with the present floor, which changes nothing."""
        self._add_entry(NO_LOG, encode_floor(self.results.floor))

    @property
    def is_saving(self) -> bool:
        """Whether a checkpoint has begun, and is not yet stored."""
        return self._draft is not None

    def begin_checkpoint(self) -> None:
        """Fixes the state that the next checkpoint has. The open round must be empty, and no log may be `unapplied`."""
        assert not self._body
        assert self._draft is None
        self._saving, self._unsaved = self._unsaved, {}
        self._to_save = dict(self._saving)
        self._draft = _Draft(self.head.sequence, self.results.floor)

    def save_logs(self) -> Iterator[None]:
        """Adds the logs to the checkpoint that has begun.

        It yields between short steps, in which a log that changes is added first.
        """
        work = 0
        while self._to_save:
            work += self._save(self._to_save.popitem()[0])
            if work >= _STEP_WORK:
                work = 0
                yield

    def checkpoint(self) -> Checkpoint:
        """Completes the checkpoint that has begun, or makes one at once, and returns it.

        `checkpoint_stored` must follow.
        """
        if self._draft is None:
            self.begin_checkpoint()
        deque(self.save_logs(), maxlen=0)
        draft = self._draft
        assert draft is not None
        return Checkpoint(
            sequence=draft.sequence,
            floor=draft.floor,
            logs=draft.logs,
            chunks=draft.chunks,
            amended=draft.amended,
        )

    def checkpoint_stored(self) -> None:
        """Frees the entries that the database now has in chunks."""
        for log in self._saving:
            log.drop_saved()
        self._saving, self._draft = (), None

    def _save(self, log: CoordinatedLog) -> int:
        """Adds a log to the checkpoint, and returns a measure of the work."""
        draft = self._draft
        assert draft is not None
        stored, is_whole, chunks = log.save(draft.budget)
        (draft.logs if is_whole else draft.amended).append(stored)
        draft.chunks += chunks
        return _LOG_WORK + len(stored.producers) // 100

    def _before_change(self, log: CoordinatedLog) -> None:
        if log in self._to_save:
            del self._to_save[log]
            self._save(log)

    def _commit(
        self, commit: Commit, batch: RecordBatch, verify: TransactionCheck, now_ms: int
    ) -> Result:
        if (log := self.logs.get(commit.key)) is None:
            return _UNKNOWN
        coordinates, results = encoded_coordinates(commit.placeholder), self.results
        if not results.floor < (wal_epoch := wal_epoch_of(coordinates)) <= self.wal_epoch:
            return _WRONG_EPOCH
        if (result := results.find(coordinates)) is None:
            if not log.has_producers and batch.producer_id >= 0:
                log.patient_until_ms = now_ms + _PATIENCE_MS
                return _EARLY
            if not log.producers.is_continued_by(batch):
                if commit.is_last_try and now_ms < log.patient_until_ms:
                    commit = commit._replace(is_last_try=False)
                result = self._result_without_append(log, commit, batch, verify)
            if result is None:
                result = self._append(log, commit, batch, wal_epoch, now_ms)
            elif result[0] == Code.EARLY:
                return _EARLY
            else:
                self._add_entry(log.key, Outcome(coordinates, *result).encode())
            results.add(coordinates, result)
        return Result(*result, log.bounds.log_start_offset)

    def _result_without_append(
        self, log: CoordinatedLog, commit: Commit, batch: RecordBatch, verify: TransactionCheck
    ) -> RememberedResult | None:
        """Returns the result of a batch that is a duplicate, early or refused; None if the batch is to be appended."""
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
            code = verify(log.key, batch)
            return (code, -1, -1) if code else None
        return None

    def _is_early(self, log: CoordinatedLog, commit: Commit, batch: RecordBatch) -> bool:
        """Whether an earlier batch of the producer, which may be at another broker, is missing."""
        if batch.producer_id < 0:
            before = self.results.find(commit.predecessor) if commit.has_predecessor else None
            return commit.has_predecessor and (before is None or before[0] != Code.NONE)
        entry = log.producers.peek(batch.producer_id)
        if not has_sequence_gap(entry, batch):
            return False
        if commit.has_predecessor or not commit.is_last_try:
            return True
        # If the producer is known, the check of its state refuses the gap.
        coordinates = encoded_coordinates(commit.placeholder)
        return entry is None and not self._unknown.is_oldest(log.key, batch, coordinates)

    def _append(
        self, log: CoordinatedLog, commit: Commit, batch: RecordBatch, wal_epoch: int, now_ms: int
    ) -> RememberedResult:
        offset, entry = log.end_offset, bytearray(_BATCH + commit.placeholder)
        patch_header(entry, 1, offset, log.bounds.leader_epoch)
        if commit.log_append_time:
            patch_max_timestamp_and_type(entry, 1, now_ms)
        if self._to_save:
            self._before_change(log)
        log.append(frozen := bytes(entry), batch, now_ms, wal_epoch)
        self._add_log_entry(log, frozen)
        return _NONE, offset, now_ms if commit.log_append_time else -1

    def _add_log_entry(self, log: CoordinatedLog, entry: bytes) -> None:
        self._touched[log] = None
        self._add_entry(log.key, entry)

    def _add_entry(self, key: LogKey, entry: bytes) -> None:
        self._body += (key, entry)
        self.open_bytes += len(key) + len(entry)

    def _states_to_publish(self, wal_epoch: int) -> list[tuple[CoordinatedLog, PublishedState]]:
        touched, self._touched = self._touched, {}
        self._unsaved |= touched
        for log in touched:
            log.last_wal_epoch = wal_epoch
        version = next(self._versions)
        return [(log, PublishedState(version, log.bounds, log.end_offset)) for log in touched]


def _replay_append(log: CoordinatedLog, entry: bytes, wal_epoch: int, now_ms: int) -> None:
    batch = batch_of(entry)
    if batch.base_offset != log.end_offset:
        raise CorruptDataError(
            f"the journal continues {log_name(log.key)} at offset {batch.base_offset}, not at its end"
            f" {log.end_offset}; run `aquifer metadata rebuild` on an empty database"
        )
    if entry[0] == Kind.BATCH:
        wal_epoch = wal_epoch_of(encoded_coordinates(entry[1:]))
    is_stamped = batch.is_control or batch.timestamp_type is TimestampType.LOG_APPEND_TIME
    log.append(entry, batch, batch.max_timestamp_ms if is_stamped else now_ms, wal_epoch)
