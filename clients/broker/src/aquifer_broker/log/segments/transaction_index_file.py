"""A segment's `.txnindex` file, created when the first transaction is aborted."""

import os
from collections.abc import Sequence
from pathlib import Path

from aquifer_core.formats.indexes import transaction_index
from aquifer_rpc.process.paths import exists


class TransactionIndexFile:
    """Aborted transactions of one segment in order of their markers."""

    __slots__ = ("_entries", "path")

    def __init__(self, path: Path) -> None:
        self.path = path
        self._entries: list[transaction_index.AbortedTransaction] | None = (
            None if exists(path) else []
        )

    @property
    def entries(self) -> Sequence[transaction_index.AbortedTransaction]:
        """All entries, read from the file on first use.

        Raises:
            CorruptIndexError: The file is malformed.
        """
        if self._entries is None:
            self._entries = list(transaction_index.decode_entries(self.path.read_bytes()))
        return self._entries

    @property
    def is_empty(self) -> bool:
        """Whether no transaction was aborted in the segment."""
        return not self.entries

    def append(self, transaction: transaction_index.AbortedTransaction) -> None:
        """Adds an entry and writes it, without fsync."""
        entries = list(self.entries)
        with self.path.open("ab") as file:
            file.write(transaction_index.encode_entry(transaction))
        self._entries = [*entries, transaction]

    def truncate(self, offset: int) -> None:
        """Drops entries whose marker is at or after an offset."""
        kept = [entry for entry in self.entries if entry.last_offset < offset]
        if len(kept) == len(self.entries):
            return
        if kept:
            os.truncate(self.path, len(kept) * transaction_index.TRANSACTION_INDEX_ENTRY_BYTES)
        else:
            self.path.unlink()
        self._entries = kept

    def sanity_check(self, base_offset: int) -> None:
        """Checks what Kafka checks when it opens the file.

        Raises:
            CorruptIndexError: An entry cannot be read or ends below the base offset.
        """
        if exists(self.path):
            transaction_index.sanity_check(self.path.read_bytes(), base_offset)

    def reset(self) -> None:
        """Removes the file, so that recovery can write it again."""
        self.path.unlink(missing_ok=True)
        self._entries = []
