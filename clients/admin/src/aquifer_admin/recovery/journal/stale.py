"""Decides what a rebuild does with overtaken batches.

The mirror is the bucket's copy of the journal, which records the offsets of batches. A placed batch
is one that the mirror has. An overtaken batch is in a WAL file and not in the mirror, although
later batches of its log are placed. A term numbers the coordinators that have owned the journal.

An overtaken batch's broker has probably failed before the commit. But the broker may have been cut
off, and got through after the mirror's last round, so the batch may have been acknowledged. It is
therefore left out only if it would undo a later write to a compacted topic.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from functools import cached_property, lru_cache
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.journal.entries import Kind, Marker, batch_of
from aquifer_core.journal.generations import SEALING_TERM
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.placeholder import Coordinates, append_materialised, coordinates_of

from aquifer_admin.recovery.clients import StoredFiles
from aquifer_admin.recovery.journal.mirror_reader import Generation
from aquifer_admin.recovery.journal.spool import Spool
from aquifer_admin.recovery.journal.wal_reader import writer_of

_SILENCE_MS: Final = 1_000
"""A broker offers all its waiting batches several times within this time."""
_CACHED_FILES: Final = 64


class Verdict(Enum):
    """What becomes of an overtaken batch: one that the mirror lacks, although it has later batches of the same log."""

    APPEND = auto()
    OVERWRITE = auto()
    """The batch is appended for the sake of other records, although it undoes later writes of some keys."""
    LEAVE_OUT = auto()
    """The batch undoes later writes of some keys, and was not acknowledged unless its log has a gap."""
    SUPERSEDED = auto()
    """Later writes have all its keys, so compaction would remove it even if it was acknowledged."""


class _Placed(NamedTuple):
    term: int
    file: WalFileId
    batch: RecordBatch


class StaleBatches:
    """Judges the overtaken batches in the logs of one shard.

    `_lacks_rounds` says that the shard's mirror is damaged, so that any batch may have been
    committed. `_terms` has the shard's terms, and `_takeovers` the first WAL epoch of each
    coordinator's term after the first.
    """

    def __init__(
        self,
        spool: Spool,
        generation: Generation,
        files: Mapping[WalFileId, WalFile],
        wal: StoredFiles,
    ) -> None:
        """Prepares to judge the logs of the shard whose mirror was read into `generation`."""
        self._lacks_rounds = bool(generation.damage)
        self._terms = first_epochs = generation.first_epochs  # Term -> its first WAL epoch.
        self._spool = spool
        self._files = files
        self._wal = wal
        # The terms up to `SEALING_TERM` are a rebuild's. The first coordinator took over from
        # nobody.
        coordinator_terms = sorted(term for term in first_epochs if term > SEALING_TERM)
        self._takeovers = {term: first_epochs[term] for term in coordinator_terms[1:]}

    async def judge(self, key: LogKey, *, is_compacted: bool) -> dict[Coordinates, Verdict]:
        """Returns a verdict for each overtaken batch of a log, by its place in its WAL file.

        Record keys are read only if the log `is_compacted`; otherwise every verdict is `APPEND`.
        """
        overtaken, producers_with_kept_batch = self._overtaken(key)
        verdicts: dict[Coordinates, Verdict] = {}
        keys_by_offset: dict[int, AbstractSet[bytes | None]] = {}
        # If a producer's batch is kept, its earlier batches must be kept too, or the sequence check
        # would refuse it. So the batches are judged from the last to the first.
        for batch, overtakers in reversed(overtaken):
            coordinates, producer = coordinates_of(batch), (batch.producer_id, batch.producer_epoch)
            batch_keys = await self._keys(batch) if is_compacted else frozenset()
            overwritten: set[bytes | None] = set()  # The batch's keys that later batches have too.
            if batch_keys:
                for newer in overtakers:
                    if (offset := newer.batch.base_offset) not in keys_by_offset:
                        keys_by_offset[offset] = await self._keys(newer.batch) - {None}
                    overwritten |= batch_keys & keys_by_offset[offset]
            is_superseded = bool(batch_keys) and overwritten == batch_keys
            # Leaving a batch out is safe if compaction would remove all its records. It is also
            # safe if the batch was never acknowledged: an undamaged mirror lacks it, and has a
            # batch from after its broker's restart.
            can_leave_out = is_superseded or (
                not self._lacks_rounds
                and any(_is_restart(other.file, coordinates.file) for other in overtakers)
            )
            if not overwritten:
                verdicts[coordinates] = Verdict.APPEND
            elif not can_leave_out or producer in producers_with_kept_batch:
                verdicts[coordinates] = Verdict.OVERWRITE
            else:
                verdicts[coordinates] = Verdict.SUPERSEDED if is_superseded else Verdict.LEAVE_OUT
            if batch.producer_id >= 0 and not can_leave_out:
                producers_with_kept_batch.add(producer)
        return verdicts

    def _overtaken(
        self, key: LogKey
    ) -> tuple[list[tuple[RecordBatch, list[_Placed]]], set[tuple[int, int]]]:
        """Finds the overtaken batches among those of a log that the mirror lacks.

        Returns:
            Each overtaken batch with the placed batches that overtook it, and the producer ids and
                epochs of the batches that were not overtaken.
        """
        unplaced = (RecordBatch(batch.placeholder) for batch in self._spool.undecided(key))
        oldest_epoch = min((coordinates_of(batch).file.epoch for batch in unplaced), default=None)
        if oldest_epoch is None or not (placed := list(self._placed(key, oldest_epoch))):
            return [], set()

        @lru_cache(maxsize=_CACHED_FILES)
        def newer_than(file: WalFileId) -> list[_Placed]:
            """Returns the placed batches whose WAL files exist and are newer than `file`.

            Files of the same broker process are compared by their sequence numbers. Files of
            different processes are compared by their creation times.
            """
            time_ms = self._files[file].created_ms
            return [
                other
                for other in placed
                if other.file in self._files
                and (
                    other.file.original.sequence > file.original.sequence
                    if writer_of(other.file) == writer_of(file)
                    else self._files[other.file].created_ms > time_ms
                )
            ]

        overtaken, producers = [], set()
        for undecided in self._spool.undecided(key):
            file = coordinates_of(batch := RecordBatch(undecided.placeholder)).file
            if overtakers := [
                newer for newer in newer_than(file) if self._has_overtaken(newer, file, batch)
            ]:
                overtaken.append((batch, overtakers))
            elif batch.producer_id >= 0:
                producers.add((batch.producer_id, batch.producer_epoch))
        return overtaken, producers

    def _placed(self, key: LogKey, wal_epoch: int) -> Iterator[_Placed]:
        """Yields a log's placed batches whose files are of `wal_epoch` or later.

        A transactional batch is yielded only if its transaction committed, according to its marker
        or to another shard's notice of that marker.
        """
        open_transactions: defaultdict[int, list[_Placed]] = defaultdict(list)
        for term, entry in self._spool.entries_with_terms(key):
            if entry[0] == Kind.MARKER:
                ended = open_transactions.pop((marker := Marker.decode(entry)).producer_id, ())
                yield from ended if marker.commit else ()
            elif (file := coordinates_of(batch := batch_of(entry)).file).epoch >= wal_epoch:
                if batch.is_transactional:
                    open_transactions[batch.producer_id].append(_Placed(term, file, batch))
                else:
                    yield _Placed(term, file, batch)
        # These transactions have no marker in the mirror. A notice belongs to one of them if the
        # transaction began before the notice's end offset.
        if open_transactions:
            for notice in self._spool.notices(key):
                batches = open_transactions.get(notice.producer_id)
                if batches and notice.commit and batches[0].batch.base_offset < notice.end_offset:
                    yield from open_transactions.pop(notice.producer_id)

    def _has_overtaken(self, placed: _Placed, file: WalFileId, batch: RecordBatch) -> bool:
        """Whether the mirrored batch `placed` overtook `batch`, which is in the older `file`.

        A working broker keeps asking for its batches to be committed, so `batch` should have come
        first. But two batches that were written close together can be committed in either order.
        So this needs a sign that the broker of `batch` had stopped asking: `placed` is much newer,
        or came after a change of coordinator or a restart of that broker. If the mirror is damaged,
        weaker signs are enough.
        """
        term, placed_file = placed.term, placed.file
        if placed_file.epoch < file.epoch:
            return False
        # `file` is from no later than the WAL epoch in which the coordinator of `placed` took over.
        placed_after_takeover = file.epoch <= self._takeovers.get(term, -1)
        lead_ms = self._files[placed_file].created_ms - self._files[file].created_ms
        # A copy of the bucket may have new creation times. So the WAL epochs or the records'
        # timestamps must confirm the lead.
        placed_much_later = lead_ms >= _SILENCE_MS and (
            placed_file.epoch > file.epoch
            or placed.batch.max_timestamp_ms - batch.max_timestamp_ms >= _SILENCE_MS
        )
        if writer_of(placed_file) == writer_of(file):
            return placed_after_takeover or placed_much_later or self._lacks_rounds
        if self._lacks_rounds and placed.batch.max_timestamp_ms > batch.max_timestamp_ms:
            return True
        # The batch's broker process has committed nothing in or after the term of `placed`.
        writer_never_returned = (
            placed_after_takeover and self._last_terms.get(writer_of(file), 0) < term
        )
        return placed_much_later or writer_never_returned or _is_restart(placed_file, file)

    async def _keys(self, placeholder: RecordBatch) -> AbstractSet[bytes | None]:
        """Returns the record keys of a batch; none if it cannot be read."""
        where, stored = coordinates_of(placeholder), bytearray()
        try:
            data = await self._wal.read(where.file, where.position, where.size_bytes)
            append_materialised(stored, placeholder, data)
            return {record.key for record in open_batch(RecordBatch(bytes(stored)))}
        except CorruptDataError, RemoteResourceNotFoundError:
            return frozenset()

    @cached_property
    def _last_terms(self) -> dict[tuple[int, int], int]:
        """The last term of this shard in which each broker process is known to have committed."""
        placed = self._spool.placed_files()
        return {writer_of(file): term for term, file in placed if term in self._terms}


def _is_restart(later: WalFileId, file: WalFileId) -> bool:
    """Whether a later run of the same broker wrote `later`. The replaced process acknowledges nothing more."""
    return later.broker_id == file.broker_id and later.broker_epoch > file.broker_epoch
