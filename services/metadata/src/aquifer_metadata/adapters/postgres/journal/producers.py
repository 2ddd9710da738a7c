"""Builds the SQL for a coordinated log's stored producer state: a snapshot and the changes since.

Without changes, the snapshot is in `coordinated_log.producers`. The first change moves it to the
table `coordinated_producers`, whose rows (the *parts*) are then that snapshot and each change. In
its place stays a *stub*: a fixed prefix and the total size. Whoever writes a whole snapshot
overwrites the stub, and so makes the parts *void* without having to know of them.
"""

from collections.abc import Sequence
from typing import Final

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.log_dir.producer_rows import join_snapshots
from aquifer_core.journal.stubs import (
    INVALID_SNAPSHOT,
    SMALL_SNAPSHOT_BYTES,
    STUB_BYTES,
    STUB_PREFIX,
)

_PREFIX: Final = f"decode('{STUB_PREFIX.hex()}', 'hex')"
_OF_LOG: Final = "(p.topic_id, p.partition) = (l.topic_id, l.partition)"
# The length of a large value is known without reading it.
_IS_STUB: Final = f"""CASE WHEN length(l.producers) = {STUB_BYTES}
  THEN substr(l.producers, 1, {len(STUB_PREFIX)}) = {_PREFIX} ELSE false END"""
_SIZE: Final = f"""
CASE
  WHEN {_IS_STUB} THEN CAST(
    CAST('x' || encode(substr(l.producers, {len(STUB_PREFIX) + 1}), 'hex') AS bit(64)) AS bigint)
  ELSE length(l.producers)
END
"""

BRIEF: Final = f"""CASE WHEN length(l.producers) <= {SMALL_SNAPSHOT_BYTES} THEN l.producers
  ELSE {_PREFIX} || int8send(length(l.producers)) END"""
"""The snapshot of the log `l` if it is small, otherwise a stub."""

PARTS: Final = f"""
CASE
  WHEN {_IS_STUB}
    THEN ARRAY(SELECT snapshot FROM coordinated_producers p WHERE {_OF_LOG} ORDER BY sequence)
  ELSE ARRAY[l.producers]
END
"""
"""The snapshots that together are the producers of the log `l`, oldest first."""

AMENDED: Final = f"""CASE WHEN n.producers = '' THEN l.producers
  ELSE {_PREFIX} || int8send({_SIZE} + length(n.producers)) END"""
"""What becomes of `l.producers` when `n.producers` is added."""


def drop_parts(keys: str, *, only_void: bool) -> str:
    """Returns a statement that deletes the parts of some logs, or with `only_void` just the void ones.

    `keys` is SQL for a relation with the logs' topic ids and partitions.
    """
    return f"""
DELETE FROM coordinated_producers p USING {keys} JOIN coordinated_log l USING (topic_id, partition)
WHERE {_OF_LOG} AND shard = %(shard)s {f"AND NOT {_IS_STUB}" if only_void else ""} RETURNING NULL"""


def add_parts(changes: str) -> str:
    """Returns a statement that stores one change for each of some logs as a new part.

    `changes` is SQL for a relation named `n` with each log's key and its change in `producers`. If
    a log's row still has a whole snapshot and not a stub, that snapshot is stored too, as part 0.
    """
    return f"""
INSERT INTO coordinated_producers (topic_id, partition, sequence, snapshot)
SELECT topic_id, partition, part.* FROM {changes} JOIN coordinated_log l USING (topic_id, partition),
LATERAL (SELECT 0, l.producers WHERE length(l.producers) > 0 AND NOT {_IS_STUB}
  UNION ALL SELECT CAST(%(sequence)s AS bigint), n.producers) part
WHERE shard = %(shard)s RETURNING NULL"""


def snapshot_from(parts: Sequence[bytes]) -> bytes:
    """Joins a log's parts, as `PARTS` selects them, into one producer snapshot.

    Missing or damaged parts give an invalid snapshot instead of an error, so that the reader
    refuses this log and no other.
    """
    if len(parts) == 1:
        return parts[0]
    try:
        return join_snapshots(parts) if parts else INVALID_SNAPSHOT
    except CorruptIndexError:
        return INVALID_SNAPSHOT
