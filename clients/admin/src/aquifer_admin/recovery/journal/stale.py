"""Decides what becomes of stored batches that the mirror lacks, although it has later ones.

Their broker has probably failed before the commit. But it may have been cut off, and got through
after the mirror's last round, so they may have been acknowledged. Such a batch is therefore left
out only if it would undo a later write to a compacted topic.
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
    """Judges the batches that the mirror lacks."""

    def __init__(
        self,
        spool: Spool,
        generation: Generation,
        files: Mapping[WalFileId, WalFile],
        wal: StoredFiles,
    ) -> None:
        """It judges the logs of the generation's shard. If that lacks rounds, any batch may have been committed."""
        self._lacks_rounds = bool(generation.damage)
        self._terms = first_epochs = generation.first_epochs
        self._spool = spool
        self._files = files
        self._wal = wal
        owners = sorted(term for term in first_epochs if term > SEALING_TERM)
        self._takeovers = {term: first_epochs[term] for term in owners[1:]}

    async def judge(self, key: LogKey, *, is_compacted: bool) -> dict[Coordinates, Verdict]:
        """Returns a verdict for each overtaken batch of a log. Only those of a compacted one are read."""
        overtaken, needed = self._overtaken(key)
        verdicts: dict[Coordinates, Verdict] = {}
        keys: dict[int, AbstractSet[bytes | None]] = {}
        # A producer's later batch is refused without its earlier ones, so the last is judged first.
        for batch, later in reversed(overtaken):
            where, producer = coordinates_of(batch), (batch.producer_id, batch.producer_epoch)
            own = await self._keys(batch) if is_compacted else frozenset()
            overwritten: set[bytes | None] = set()
            if own:
                for newer in later:
                    if (offset := newer.batch.base_offset) not in keys:
                        keys[offset] = await self._keys(newer.batch) - {None}
                    overwritten |= own & keys[offset]
            is_superseded = bool(own) and overwritten == own
            is_spare = is_superseded or (
                not self._lacks_rounds
                and any(_is_restart(other.file, where.file) for other in later)
            )
            if not overwritten:
                verdicts[where] = Verdict.APPEND
            elif not is_spare or producer in needed:
                verdicts[where] = Verdict.OVERWRITE
            else:
                verdicts[where] = Verdict.SUPERSEDED if is_superseded else Verdict.LEAVE_OUT
            if batch.producer_id >= 0 and not is_spare:
                needed.add(producer)
        return verdicts

    def _overtaken(
        self, key: LogKey
    ) -> tuple[list[tuple[RecordBatch, list[_Placed]]], set[tuple[int, int]]]:
        """Returns each overtaken batch with the batches that passed it, and the producer ids and
        epochs of the remaining batches.
        """
        stored = (RecordBatch(batch.placeholder) for batch in self._spool.undecided(key))
        oldest = min((coordinates_of(batch).file.epoch for batch in stored), default=None)
        if oldest is None or not (placed := list(self._placed(key, oldest))):
            return [], set()

        @lru_cache(maxsize=_CACHED_FILES)
        def newer_than(file: WalFileId) -> list[_Placed]:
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
            if later := [
                newer for newer in newer_than(file) if self._has_overtaken(newer, file, batch)
            ]:
                overtaken.append((batch, later))
            elif batch.producer_id >= 0:
                producers.add((batch.producer_id, batch.producer_epoch))
        return overtaken, producers

    def _placed(self, key: LogKey, wal_epoch: int) -> Iterator[_Placed]:
        """The mirrored batches from a WAL epoch on. Those of a transaction count once it is committed."""
        undecided: defaultdict[int, list[_Placed]] = defaultdict(list)
        for term, entry in self._spool.entries_with_terms(key):
            if entry[0] == Kind.MARKER:
                ended = undecided.pop((marker := Marker.decode(entry)).producer_id, ())
                yield from ended if marker.commit else ()
            elif (file := coordinates_of(batch := batch_of(entry)).file).epoch >= wal_epoch:
                if batch.is_transactional:
                    undecided[batch.producer_id].append(_Placed(term, file, batch))
                else:
                    yield _Placed(term, file, batch)
        if undecided:
            for notice in self._spool.notices(key):
                batches = undecided.get(notice.producer_id)
                if batches and notice.commit and batches[0].batch.base_offset < notice.end_offset:
                    yield from undecided.pop(notice.producer_id)

    def _has_overtaken(self, placed: _Placed, file: WalFileId, batch: RecordBatch) -> bool:
        """Whether `batch` would have been committed before `placed` if its broker had still been trying."""
        term, other = placed.term, placed.file
        if other.epoch < file.epoch:
            return False
        is_later_owner = file.epoch <= self._takeovers.get(term, -1)
        lead_ms = self._files[other].created_ms - self._files[file].created_ms
        # A copy of the bucket may have times of its own, so they are never the only evidence.
        is_late = lead_ms >= _SILENCE_MS and (
            other.epoch > file.epoch
            or placed.batch.max_timestamp_ms - batch.max_timestamp_ms >= _SILENCE_MS
        )
        if writer_of(other) == writer_of(file):
            return is_later_owner or is_late or self._lacks_rounds
        if self._lacks_rounds and placed.batch.max_timestamp_ms > batch.max_timestamp_ms:
            return True
        is_absent = is_later_owner and self._last_terms.get(writer_of(file), 0) < term
        return is_late or is_absent or _is_restart(other, file)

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
