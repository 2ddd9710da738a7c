"""Recognises stored batches whose broker gave them up or died, and that acknowledged ones have overtaken since.

A broker offers all its waiting batches with each request, and repeats it several times a second. So a new owner gets what
a broker has stored before the takeover at once, or never.
"""

from collections.abc import Mapping
from functools import cached_property

from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.journal.generations import SEALING_TERM
from aquifer_core.journal.logs import LogKey

from aquifer_admin.recovery.journal.spool import Spool


class StaleFiles:
    """Judges the files that have batches which the mirror lacks."""

    def __init__(
        self, spool: Spool, first_epochs: Mapping[int, int], files: Mapping[WalFileId, WalFile]
    ) -> None:
        """`first_epochs` has the WAL epoch of each term's first round in the mirror."""
        self._spool = spool
        self._files = files
        owners = sorted(term for term in first_epochs if term > SEALING_TERM)
        self._takeovers = {term: first_epochs[term] for term in owners[1:]}
        self._placed: tuple[LogKey | None, list[tuple[int, WalFileId]]] = (None, [])

    def is_stale(self, key: LogKey, file: WalFileId) -> bool:
        """Whether the log has a batch of a later file, which the file's broker would have preceded if it had still tried."""
        if self._placed[0] != key:
            self._placed = key, self._spool.placed_files(key)
        return any(self._has_overtaken(term, other, file) for term, other in self._placed[1])

    def _has_overtaken(self, term: int, other: WalFileId, file: WalFileId) -> bool:
        is_later_owner = file.epoch <= self._takeovers.get(term, -1)
        if other[1:3] == file[1:3]:
            return is_later_owner and other.sequence > file.sequence
        # A copy of the bucket may have times of its own, so they are never the only evidence.
        stored = self._files.get(other)
        if stored is None or other.epoch < file.epoch:
            return False
        if stored.created_ms <= self._files[file].created_ms:
            return False
        is_restarted = other.broker_id == file.broker_id and other.broker_epoch > file.broker_epoch
        return is_restarted or (is_later_owner and self._last_terms.get(file[1:3], 0) < term)

    @cached_property
    def _last_terms(self) -> dict[tuple[int, int], int]:
        """The last owner that each broker process is known to have reached."""
        return {file[1:3]: term for term, file in self._spool.placed_files(None)}
