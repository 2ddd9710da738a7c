"""Holds the listing of the bucket's WAL files. There can be millions, so it is kept in a temporary SQLite database."""

import sqlite3
from collections.abc import AsyncIterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.wal import WalFile, WalFileId

STAND_IN_WRITER: Final = 2**31 - 1, 0
"""The broker id and broker epoch in the names of the files that a rebuild makes of segments."""

_SCHEMA: Final = """
PRAGMA cache_size = -16384;
PRAGMA journal_mode = OFF;
CREATE TABLE file (
  epoch, broker_id, broker_epoch, sequence, size_bytes, created_ms,
  PRIMARY KEY (epoch, broker_id, broker_epoch, sequence)) WITHOUT ROWID;
"""


class _FileRow(NamedTuple):
    """A row of `file`. The statement names its columns by these fields."""

    epoch: int
    broker_id: int
    broker_epoch: int
    sequence: int
    size_bytes: int
    created_ms: int


_SELECT: Final = f"SELECT {', '.join(_FileRow._fields)} FROM file"


class FileListing(Mapping[WalFileId, WalFile]):
    """The listed files by id. Methods raise `sqlite3.Error` if the temporary directory is full."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        """Frees the disk space."""
        self._database.close()

    async def add(self, files: AsyncIterable[WalFile]) -> None:
        """Adds the files of a listing."""
        async for file in files:
            self.add_file(file)

    def add_file(self, file: WalFile) -> None:
        """Adds one file."""
        values = (*file.id, file.size_bytes, file.created_ms)
        self._database.execute("INSERT OR REPLACE INTO file VALUES (?, ?, ?, ?, ?, ?)", values)

    @property
    def newest_epoch(self) -> int:
        """The highest WAL epoch of any file; 0 without files."""
        [(epoch,)] = self._database.execute("SELECT max(epoch) FROM file")
        return epoch or 0

    def above(self, floor: int) -> list[WalFile]:
        """Returns the files that brokers have written in later WAL epochs."""
        condition = "epoch > ? AND (broker_id, broker_epoch) != (?, ?)"
        return list(self._files(condition, (floor, *STAND_IN_WRITER)))

    def __getitem__(self, file_id: WalFileId) -> WalFile:
        condition = "(epoch, broker_id, broker_epoch, sequence) = (?, ?, ?, ?)"
        if (file := next(self._files(condition, file_id), None)) is None:
            raise KeyError(file_id)
        return file

    def __iter__(self) -> Iterator[WalFileId]:
        return (file.id for file in self._files("1", ()))

    def __len__(self) -> int:
        [(count,)] = self._database.execute("SELECT count(*) FROM file")
        return int(count)

    def _files(self, condition: str, values: Sequence[int]) -> Iterator[WalFile]:
        rows = self._database.execute(f"{_SELECT} WHERE {condition}", values)
        return map(_file, map(_FileRow._make, rows))


def _file(row: _FileRow) -> WalFile:
    file_id = WalFileId(row.epoch, row.broker_id, row.broker_epoch, row.sequence)
    return WalFile(id=file_id, size_bytes=row.size_bytes, created_ms=row.created_ms)
