"""Validation and overlap checks for the entries of a remote log index.

An entry has a fixed size, and describes one chunk of a remote segment. `log` is the content of a
remote log index, and a position is a byte position in it.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.indexes.remote_log_index import (
    REMOTE_LOG_INDEX_ENTRY_BYTES,
    RemoteLogIndexEntry,
    decode_entries,
)

from aquifer_manager.adapters.remote_index.segment_records import (
    RecordHead,
    decode_record,
    record_heads,
)


def sound_entries(log: bytes) -> tuple[list[tuple[int, RemoteLogIndexEntry]], int]:
    """Returns the entries before the first damaged or truncated one, and the position where they end."""
    entries: list[tuple[int, RemoteLogIndexEntry]] = []
    with suppress(CorruptIndexError):
        for entry in decode_entries(log):
            entries.append(entry)  # noqa: PERF402  `list()` would lose the entries before an error
    return entries, len(entries) * REMOTE_LOG_INDEX_ENTRY_BYTES


def sound_records(data: bytes) -> Iterator[RecordHead]:
    """Yields the records before the first damaged or truncated one."""
    with suppress(CorruptIndexError):
        for head in record_heads(data):
            decode_record(data, head)
            yield head


def clipped(entries: Sequence[RemoteLogIndexEntry], last_offset: int) -> list[RemoteLogIndexEntry]:
    """Clips chunks to where the next segment starts, because time index offsets must not decrease."""
    return [
        entry if entry.last_offset <= last_offset else replace(entry, last_offset=last_offset)
        for entry in entries
    ]


def first_reaching(log: bytes, position: int, offset: int) -> int:
    """Returns the position of the first entry that ends at `offset` or later.

    It steps back from `position`, because the entries of successive segments may overlap.
    """
    while position > 0:
        before = position - REMOTE_LOG_INDEX_ENTRY_BYTES
        _, entry = next(decode_entries(log, before))
        if entry.last_offset < offset:
            break
        position = before
    return position
