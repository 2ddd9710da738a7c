"""Finds the values of a compacted copy whose tombstones the source has removed before the link saw
them.

A cleaner removes a value when it first meets the tombstone, and the tombstone `delete.retention.ms`
later. A copy that is never that far behind misses none. Any other is in doubt once it reads a
compacted range, and is then compared with the source a second time.
"""

import hashlib
from collections.abc import Iterable, Iterator
from typing import Final

from aquifer_core.formats.batches.control_records import ControlRecordType, marker_of
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.record_decompression import open_batch

_MAX_KEYS: Final = 500_000
"""Bounds the memory of a comparison. With more keys in doubt, the topic is copied again."""

_Write = tuple[bytes, int, bool]
"""A key's digest, the record's offset, and whether it is a value that only the copy has."""


def may_have_missed(tombstone_ms: int | None, safe_ms: int, now_ms: int) -> bool:
    """Whether the source may have removed a tombstone that the copy needs.

    At `safe_ms`, the source still had every value for whose key the copy has no later record.
    """
    return tombstone_ms is not None and now_ms - safe_ms >= tombstone_ms


class Comparison:
    """Looks for values that the source has removed, and that no later record of their key replaces.

    Its methods decompress batches.

    Attributes:
        began_ms: The time before the first read.
        offset: The next offset to compare.
    """

    def __init__(self, offset: int, began_ms: int) -> None:
        self.began_ms: Final = began_ms
        self.offset = offset
        # By key digest: the offset of a removed value that no later record has replaced so far.
        self._removed: dict[bytes, int] = {}
        # By producer id: the writes of a transaction whose marker has not been reached.
        self._undecided: dict[int, list[_Write]] = {}

    @property
    def has_doubt(self) -> bool:
        """Whether a value has no successor so far."""
        return bool(self._removed or self._undecided)

    @property
    def is_hopeless(self) -> bool:
        """Whether too many keys are in doubt to go on."""
        return len(self._removed) + sum(map(len, self._undecided.values())) > _MAX_KEYS

    def compare(
        self, ours: Iterable[RecordBatch], theirs: Iterable[RecordBatch], until: int
    ) -> None:
        """Compares the copy's batches (`ours`) with the source's (`theirs`), and advances `offset`.

        It covers the batches from `offset` on that begin before `until`. Beyond the copy's end,
        pass the source's batches for both sides: a later record of a key counts even if it has yet
        to be copied.
        """
        # Compaction keeps the bounds of a batch, so the base offset finds its counterpart.
        originals = {batch.base_offset: batch for batch in theirs}
        for batch in ours:
            if batch.base_offset >= until:
                break
            if batch.next_offset > self.offset:
                self._take(batch, originals.get(batch.base_offset))
                self.offset = batch.next_offset
        self.offset = max(self.offset, until)

    def is_outdated(self, log_start_offset: int) -> bool:
        """Whether the copy has a value that the source has erased.

        Call it at the end of the source's decided records.
        """
        return self.is_hopeless or any(at >= log_start_offset for at in self._removed.values())

    def _take(self, batch: RecordBatch, original: RecordBatch | None) -> None:
        """Processes one batch of the copy. `original` is the source's version, or None if dropped.

        The writes of a transaction are applied only at its commit marker. A batch is not opened if
        the source has all its records and no key is in doubt, because it could change nothing.
        """
        if batch.is_control:
            writes = self._undecided.pop(batch.producer_id, ())
            marker = marker_of(batch) if batch.record_count else None
            if marker is not None and marker.control_type is ControlRecordType.COMMIT:
                self._apply(writes)
        elif self.has_doubt or original is None or original.record_count < batch.record_count:
            if batch.is_transactional:
                self._undecided.setdefault(batch.producer_id, []).extend(_writes(batch, original))
            else:
                self._apply(_writes(batch, original))

    def _apply(self, writes: Iterable[_Write]) -> None:
        """Updates the keys that are in doubt.

        A later write of a key explains why the source has removed the earlier value, which ends the
        doubt. If the source has removed the later write too, the key is in doubt again.
        """
        for key, offset, is_removed in writes:
            if self._removed.get(key, -1) < offset:
                self._removed.pop(key, None)
                if is_removed:
                    self._removed[key] = offset


def _writes(batch: RecordBatch, original: RecordBatch | None) -> Iterator[_Write]:
    """Yields a `_Write` for each keyed record of a copied batch.

    `original` is the source's version of the batch, or None if the source has dropped it.
    """
    is_whole = original is not None and original.record_count >= batch.record_count
    # The source's batch is opened only if compaction has removed some of its records.
    kept = set() if is_whole or original is None else {one.offset for one in open_batch(original)}
    for record in open_batch(batch):
        if record.key is not None:
            is_at_source = is_whole or record.offset in kept
            is_removed = not is_at_source and record.value is not None  # A tombstone is no value.
            yield hashlib.blake2b(record.key, digest_size=16).digest(), record.offset, is_removed
