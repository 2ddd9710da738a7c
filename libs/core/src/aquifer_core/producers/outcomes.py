"""What a segment says by itself about the transactions that are open at its end.

A transaction index has an abort only in the segment with its marker, so a loss there would reveal
the records in earlier ones.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.producer_rows import open_transactions


class OpenAtEnd(NamedTuple):
    """The transactions that are open at a segment's end and not known to commit, as index entries
    that hide their records.

    Attributes:
        undecided: The snapshot has no outcome for them. Apache Kafka's snapshots never have any.
    """

    aborted: tuple[AbortedTransaction, ...] = ()
    undecided: tuple[AbortedTransaction, ...] = ()


def open_at_end(snapshot: bytes, end_offset: int) -> OpenAtEnd:
    """Reads the producer snapshot of the segment with this last offset.

    Raises:
        CorruptIndexError: The snapshot is corrupt.
    """
    found = defaultdict(list)
    for _, producer_id, first_offset, committed in open_transactions(snapshot):
        found[committed].append(
            AbortedTransaction(
                producer_id=producer_id,
                first_offset=first_offset,
                last_offset=end_offset + 1,
                last_stable_offset=-1,
            )
        )
    return OpenAtEnd(tuple(found[False]), tuple(found[None]))


def distinct_transactions(entries: Iterable[AbortedTransaction]) -> list[AbortedTransaction]:
    """The first entry of each transaction, by first offset."""
    found: dict[tuple[int, int], AbortedTransaction] = {}
    for entry in entries:
        found.setdefault((entry.first_offset, entry.producer_id), entry)
    return [found[key] for key in sorted(found)]
