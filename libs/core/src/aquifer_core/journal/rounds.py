"""A round: the entries that one write adds to a shard's journal."""

import hashlib
import re
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptDataError, ErrorReason, PreconditionError
from aquifer_core.journal.entries import BATCH_ENTRY, Kind, split_entries
from aquifer_core.journal.logs import KEY_BYTES, LogKey

_VERSION: Final = 1
_HEADER: Final = struct.Struct(">Bqqq16sI")
_HASH_BYTES: Final = 16
# No entry is larger than that of a batch.
_MAX_ENTRY_BYTES: Final = KEY_BYTES + BATCH_ENTRY.size
_BATCHES: Final = re.compile(
    b"(?:.{%d}%c.{%d})+" % (KEY_BYTES, Kind.BATCH, BATCH_ENTRY.size - 1), re.DOTALL
)


class Head(NamedTuple):
    """The last round of a journal. Its hash covers every round before it."""

    sequence: int = 0
    hash: bytes = bytes(_HASH_BYTES)


class Round(NamedTuple):
    """An encoded round.

    Attributes:
        term: The lease term of the coordinator that wrote it, so that equal entries of two owners
            make different rounds.
        wal_epoch: No file in this or an earlier round is of a later epoch.
    """

    head: Head
    previous_hash: bytes
    term: int
    wal_epoch: int
    data: bytes

    @classmethod
    def after(cls, previous: Head, term: int, wal_epoch: int, body: bytes) -> Round:
        """Builds the round that follows `previous`. In `body`, the key of its log precedes each entry."""
        sequence = previous.sequence + 1
        data = _HEADER.pack(_VERSION, sequence, term, wal_epoch, previous.hash, len(body)) + body
        return cls(Head(sequence, _hash(data)), previous.hash, term, wal_epoch, data)

    @property
    def previous(self) -> Head:
        """The head of the journal before this round."""
        return Head(self.head.sequence - 1, self.previous_hash)

    def entries(self) -> Iterator[tuple[LogKey, bytes]]:
        """Yields the round's entries in order, each with the key of its log."""
        for entry in split_entries(self.data[_HEADER.size :], KEY_BYTES):
            yield LogKey(entry[:KEY_BYTES]), entry[KEY_BYTES:]

    def runs(self) -> Iterator[bytes]:
        """Yields the round's entries in order, with consecutive batch entries joined into one run.

        An entry of any other kind is a run by itself. Within a run, each entry is preceded by the
        key of its log.

        Raises:
            CorruptDataError: An entry is incomplete, or of an unknown kind.
        """
        data, start = self.data, _HEADER.size
        while start < len(data):
            # The pattern matches as many consecutive batch entries as begin at `start`.
            if batches := _BATCHES.match(data, start):
                run = batches[0]
            else:
                run = next(split_entries(data[start : start + _MAX_ENTRY_BYTES], KEY_BYTES))
            yield run
            start += len(run)


def decode_rounds(data: bytes) -> Sequence[Round]:
    """Decodes concatenated rounds, each of which is a header and a body of the size that it states.

    Raises:
        CorruptDataError: A round is incomplete.
        PreconditionError: A later release wrote a round (SCHEMA_MISMATCH).
    """
    rounds, start = [], 0
    while start < len(data):
        if data[start] != _VERSION:
            raise PreconditionError(
                f"the journal has a round of format {data[start]}; upgrade this service",
                reason=ErrorReason.SCHEMA_MISMATCH,
            )
        # A truncated header is padded so that it can be unpacked. The check of `end` then fails.
        header = data[start : start + _HEADER.size].ljust(_HEADER.size, b"\xff")
        _, sequence, term, wal_epoch, previous_hash, size = _HEADER.unpack(header)
        end = start + _HEADER.size + size
        if end > len(data):
            raise CorruptDataError(f"round {sequence} of the journal is incomplete")
        encoded = data[start:end]
        rounds.append(
            Round(Head(sequence, _hash(encoded)), previous_hash, term, wal_epoch, encoded)
        )
        start = end
    return rounds


def _hash(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_HASH_BYTES]
