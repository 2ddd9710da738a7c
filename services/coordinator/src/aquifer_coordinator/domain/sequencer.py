"""Orders batches, transaction markers and changes of log bounds, without I/O.

Every decision becomes an entry in the journal's *open round*, the entries that the next database
commit will write. A *commit* here is a broker's request to assign offsets to one batch in a WAL
file, and the batch's *coordinates* are its place in that file. The result EARLY means that a commit
cannot be decided yet: nothing is recorded, and the broker sends it again. A log's *producers* are
its producer state, which may not be loaded yet.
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
# An entry begins with its kind.
_KIND_BYTES: Final = 1
# The offset or time in a result that has none.
_UNSET: Final = -1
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
    """A checkpoint to which logs are still being added.

    `logs` have a whole snapshot of their producers, and `amended` have only the changes.
    """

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
        self._unknown_producers = UnknownProducers()
        # The keys and entries of the open round.
        self._body: list[bytes] = []
        # The logs that the open round has changed. The dicts of logs are used as ordered sets.
        self._changed_in_round: dict[CoordinatedLog, None] = {}
        # The logs that the next checkpoint must save.
        self._unsaved: dict[CoordinatedLog, None] = {}
        # The logs of the checkpoint in progress, and those of them that its draft still lacks.
        self._saving: Collection[CoordinatedLog] = ()
        self._to_save: dict[CoordinatedLog, None] = {}
        self._draft: _Draft | None = None
        # The logs that got replayed entries while their producers were not loaded.
        self._awaiting_producers: dict[CoordinatedLog, None] = {}
        # The last epoch with a commit. Files may also have been written while the shard had no owner.
        self._last_commit_epoch = wal_epoch

    def load(self, stored: Iterable[StoredLog]) -> None:
        """Adds logs from the checkpoint, unless they are loaded."""
        for stored_log in stored:
            if stored_log.key not in self.logs:
                self.logs[stored_log.key] = CoordinatedLog(stored_log, next(self._versions))

    def unload(self, is_idle: Callable[[LogKey], bool]) -> None:
        """Drops the idle logs that the stored checkpoint describes in full."""
        changed = {*self._changed_in_round, *self._unsaved, *self._saving}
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

        A batch with a producer id gets EARLY while its log's producers are not loaded, even on the
        broker's last try.

        Args:
            batches: The parsed placeholder of each commit.
            verify: Checks a batch that would begin a transaction.
            unreadable: The damaged logs. Their commits get NOT_ENOUGH_REPLICAS.
        """
        now_ms = self._clock.now_ms()
        self._last_commit_epoch = self.wal_epoch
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
        """Appends a transaction's marker to one log, and returns its offset or an error code.

        A log whose producers could not be loaded gets NOT_ENOUGH_REPLICAS.
        """
        if (log := self.logs.get(key)) is None:
            return _UNKNOWN
        if not log.has_producers:
            return _UNREADABLE
        producer = log.producers.peek(request.producer_id)
        # No batch of this transaction has an epoch below `batch_epoch`. An open transaction with a
        # lower epoch is thus an earlier one whose marker is lost, and this marker must not end it.
        if (
            producer
            and producer.txn_first_offset is not None
            and producer.epoch < request.batch_epoch
        ):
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
        self._save_before_change(log)
        log.append(marker.encode(), batch, marker.timestamp_ms, self.wal_epoch)
        self._add_log_entry(log, marker.encode())
        return Result(Code.NONE, marker.offset)

    def add_notices(self, logs: Iterable[tuple[LogKey, int]], request: EndRequest) -> None:
        """Records a transaction's end for its logs in other shards, given with their end offsets (rule J10)."""
        for key, end_offset in logs:
            self._add_entry(key, Notice(end_offset, *request).encode())

    def raise_bounds(self, key: LogKey, proposed: Bounds) -> None:
        """Raises a log's leader epoch, log start and released offset to those that a broker proposes.

        No bound ever falls. The proposal is ignored if its leader epoch is stale, or if one of its
        offsets is past the published end.
        """
        log = self.logs.get(key)
        if log is None or proposed == log.bounds:
            return
        current = log.bounds
        highest_offset = max(proposed.log_start_offset, proposed.released_offset)
        if (
            proposed.leader_epoch < current.leader_epoch
            or highest_offset > log.published.end_offset
        ):
            return
        # The released offset and its epoch belong together, so both come from the same bounds.
        further_released = (
            proposed if proposed.released_offset > current.released_offset else current
        )
        bounds = further_released._replace(
            leader_epoch=proposed.leader_epoch,
            log_start_offset=max(current.log_start_offset, proposed.log_start_offset),
        )
        if bounds != current:
            self._save_before_change(log)
            log.bounds = bounds
            self._add_log_entry(log, bounds.encode())

    def advance(self, wal_epoch: int, floor: int) -> None:
        """Adopts the cluster's WAL epoch, and records its floor: the newest epoch that takes no commits.

        Both values are times in milliseconds. Recording a floor costs a round and a checkpoint. A
        shard with commits above its recorded floor records every rise, so that their WAL files can
        be deleted. An idle shard waits for a larger rise.
        """
        self.wal_epoch = max(self.wal_epoch, wal_epoch, floor + 1)
        recorded_floor = self.results.floor
        is_idle = self._last_commit_epoch <= recorded_floor
        min_rise_ms = 1
        if is_idle:
            commit_window_ms = self.wal_epoch - floor
            min_rise_ms = min(_IDLE_FLOOR_MS, 2 * commit_window_ms)
        if floor - recorded_floor >= min_rise_ms:
            self.results.raise_floor(floor)
            self._add_entry(NO_LOG, encode_floor(floor))

    def close_round(self) -> ClosedRound:
        """Ends the open round, and returns it with the log states to publish once it is revealed."""
        previous = self.head
        if not self._body:
            return ClosedRound(previous, None, ())
        closed = Round.after(previous, self._term, self.wal_epoch, b"".join(self._body))
        self.head, self._body, self.open_bytes = closed.head, [], 0
        return ClosedRound(previous, closed, self._states_to_publish(closed.wal_epoch))

    def replay(self, wal_epoch: int, entries: Iterable[tuple[LogKey, bytes]]) -> None:
        """Applies a round of an earlier owner to the logs, and publishes their states.

        Load the logs first, because entries for any other log are skipped.

        Raises:
            CorruptDataError: An entry does not continue its log.
        """
        now_ms = self._clock.now_ms()
        for key, entry in entries:
            log = self.logs.get(key)
            # An entry's first byte is its kind. Some kinds change nothing in their log.
            if log is None or entry[0] in _NO_LOG_STATE:
                continue
            if entry[0] == Kind.BOUNDS:
                log.bounds = Bounds.decode(entry)
            else:  # The entry is a batch or a marker.
                _replay_append(log, entry, wal_epoch, now_ms)
                if not log.has_producers:
                    self._awaiting_producers[log] = None
            self._changed_in_round[log] = None
        for log, published in self._states_to_publish(wal_epoch):
            log.published = published

    def unapplied(self) -> list[CoordinatedLog]:
        """Returns the logs whose producers must be loaded before the next checkpoint."""
        self._awaiting_producers = {
            log: None for log in self._awaiting_producers if log.has_unapplied
        }
        return list(self._awaiting_producers)

    def expire_producers(self, logs: Iterable[CoordinatedLog] | None = None) -> Iterator[None]:
        """Removes expired producers from `logs`, or by default from the logs changed since the checkpoint.

        It also makes room in a log that is near its limit of producers. This generator yields
        between short steps.
        """
        now_ms, expiration_ms = expiry_time_ms(self._clock), self._producer_expiration_ms
        overdue_ms = now_ms - expiration_ms
        if logs is None:
            logs = [*self._unsaved, *self._changed_in_round]
            # A changed log is scanned only once its oldest producer is overdue by 1 % of the
            # expiration time, so that one scan removes many producers.
            overdue_ms -= expiration_ms // 100
        work = 0  # The cost since the last yield. Scanning one producer costs 1.
        for log in logs:
            producers = log.producers
            if producers.oldest_ms <= overdue_ms:
                work += len(producers)
                producers.remove_expired(now_ms, expiration_ms)
            # Making room scans a log full of producers, so it counts as a whole step.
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
        """Begins a checkpoint of the current state, which later changes do not affect.

        The open round must be empty, and no log may be `unapplied`.
        """
        assert not self._body
        assert self._draft is None
        self._saving, self._unsaved = self._unsaved, {}
        self._to_save = dict(self._saving)
        self._draft = _Draft(self.head.sequence, self.results.floor)

    def save_logs(self) -> Iterator[None]:
        """Adds the changed logs to the checkpoint that has begun.

        This generator yields between short steps, so commits may run meanwhile. If a commit is
        about to change a log that is not added yet, `_save_before_change` adds the log first.
        """
        work = 0
        while self._to_save:
            log, _ = self._to_save.popitem()
            work += self._save(log)
            if work >= _STEP_WORK:
                work = 0
                yield

    def checkpoint(self) -> Checkpoint:
        """Completes and returns the checkpoint that has begun, or makes a whole one at once.

        Call `checkpoint_stored` once the database has it.
        """
        if self._draft is None:
            self.begin_checkpoint()
        deque(self.save_logs(), maxlen=0)  # This runs the remaining steps without pausing.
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
        if is_whole:
            draft.logs.append(stored)
        else:
            draft.amended.append(stored)  # It has only the producers that have changed.
        draft.chunks += chunks
        return _LOG_WORK + len(stored.producers) // 100

    def _save_before_change(self, log: CoordinatedLog) -> None:
        """Adds a log to the checkpoint in progress, if that still lacks it, so that it gets the old state."""
        if log in self._to_save:
            del self._to_save[log]
            self._save(log)

    def _commit(
        self, commit: Commit, batch: RecordBatch, verify: TransactionCheck, now_ms: int
    ) -> Result:
        """Decides one commit, records the decision, and returns the result.

        A commit that was decided before gets its remembered result. One whose WAL file is at or
        below the floor, or of a future epoch, gets a timeout. A duplicate or refused batch is
        journaled as an `Outcome`, so that the next owner remembers its result too.
        """
        if (log := self.logs.get(commit.key)) is None:
            return _UNKNOWN
        coordinates, results = encoded_coordinates(commit.placeholder), self.results
        wal_epoch = wal_epoch_of(coordinates)
        if not results.floor < wal_epoch <= self.wal_epoch:
            return _WRONG_EPOCH
        result = results.find(coordinates)  # Error code, base offset and log append time.
        if result is not None:
            return Result(*result, log.bounds.log_start_offset)
        if not log.has_producers and batch.producer_id >= 0:
            # The batch is deferred until the producers are loaded. Its successors will find a gap
            # in the sequence, so for a while they may keep waiting even on their last try.
            log.patient_until_ms = now_ms + _PATIENCE_MS
            return _EARLY
        # A batch that is plainly its producer's next one needs no further check.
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
        """Returns the result of a batch that is a duplicate, early or refused, or None to append it.

        A batch that is still early on its last try gets KAFKA_STORAGE_ERROR, which producers retry.
        A duplicate gets the offset of its `original`.
        """
        if self._is_early(log, commit, batch):
            if commit.is_last_try:
                return Code.KAFKA_STORAGE_ERROR, _UNSET, _UNSET
            return Code.EARLY, _UNSET, _UNSET
        try:
            original = log.producers.check(batch, AppendOrigin.CLIENT)
        except ProducerError as error:
            return error.kafka_error_code, _UNSET, _UNSET
        if original is not None:
            time_ms = original.timestamp_ms if commit.log_append_time else _UNSET
            return Code.NONE, original.first_offset, time_ms
        if batch.is_transactional and not self.is_open(log.key, batch):
            # The batch would begin a transaction in this log. A code of 0 allows that.
            code = verify(log.key, batch)
            return (code, _UNSET, _UNSET) if code else None
        return None

    def _is_early(self, log: CoordinatedLog, commit: Commit, batch: RecordBatch) -> bool:
        """Whether the batch must wait for an earlier batch of its producer, which may be at another broker.

        A batch without a producer id waits until the predecessor that its commit names has
        succeeded. Any other batch waits while there is a gap in its producer's sequence.
        """
        if batch.producer_id < 0:
            if not commit.has_predecessor:
                return False
            predecessor_result = self.results.find(commit.predecessor)
            # A result's first field is its error code.
            return predecessor_result is None or predecessor_result[0] != Code.NONE
        producer = log.producers.peek(batch.producer_id)
        if not has_sequence_gap(producer, batch):
            return False
        if commit.has_predecessor or not commit.is_last_try:
            return True
        # This is the broker's last try, and the broker knows of no earlier batch to wait for.
        if producer is not None:
            return False  # The check of the producer's state then refuses the gap.
        # The producer is unknown and may have expired, so its oldest outstanding batch may proceed.
        coordinates = encoded_coordinates(commit.placeholder)
        return not self._unknown_producers.is_oldest(log.key, batch, coordinates)

    def _append(
        self, log: CoordinatedLog, commit: Commit, batch: RecordBatch, wal_epoch: int, now_ms: int
    ) -> RememberedResult:
        """Appends a batch at the log's end, adds its entry to the open round, and returns its result."""
        offset = log.end_offset
        # An entry is one byte for its kind, then the placeholder, whose header gets the offset.
        entry = bytearray(_BATCH + commit.placeholder)
        patch_header(entry, _KIND_BYTES, offset, log.bounds.leader_epoch)
        if commit.log_append_time:
            patch_max_timestamp_and_type(entry, _KIND_BYTES, now_ms)
        if self._to_save:  # A checkpoint is in progress, and needs the state before this append.
            self._save_before_change(log)
        frozen = bytes(entry)
        log.append(frozen, batch, now_ms, wal_epoch)
        self._add_log_entry(log, frozen)
        return _NONE, offset, now_ms if commit.log_append_time else _UNSET

    def _add_log_entry(self, log: CoordinatedLog, entry: bytes) -> None:
        self._changed_in_round[log] = None
        self._add_entry(log.key, entry)

    def _add_entry(self, key: LogKey, entry: bytes) -> None:
        self._body += (key, entry)
        self.open_bytes += len(key) + len(entry)

    def _states_to_publish(self, wal_epoch: int) -> list[tuple[CoordinatedLog, PublishedState]]:
        """Returns the new state of each log that the round changed, and marks those logs as unsaved."""
        changed_logs, self._changed_in_round = self._changed_in_round, {}
        self._unsaved |= changed_logs
        for log in changed_logs:
            log.last_wal_epoch = wal_epoch
        version = next(self._versions)
        return [(log, PublishedState(version, log.bounds, log.end_offset)) for log in changed_logs]


def _replay_append(log: CoordinatedLog, entry: bytes, wal_epoch: int, now_ms: int) -> None:
    """Appends an earlier owner's batch or marker entry to a log. `wal_epoch` is that of its round.

    The time of the append is taken from the entry if the coordinator set its timestamp, and is
    otherwise `now_ms`.

    Raises:
        CorruptDataError: The entry does not begin at the log's end offset.
    """
    batch = batch_of(entry)
    if batch.base_offset != log.end_offset:
        raise CorruptDataError(
            f"the journal continues {log_name(log.key)} at offset {batch.base_offset}, not at its end"
            f" {log.end_offset}; run `aquifer metadata rebuild` on an empty database"
        )
    if entry[0] == Kind.BATCH:  # A batch has the epoch of its WAL file, and a marker the round's.
        wal_epoch = wal_epoch_of(encoded_coordinates(entry[_KIND_BYTES:]))
    has_append_time = batch.is_control or batch.timestamp_type is TimestampType.LOG_APPEND_TIME
    log.append(entry, batch, batch.max_timestamp_ms if has_append_time else now_ms, wal_epoch)
