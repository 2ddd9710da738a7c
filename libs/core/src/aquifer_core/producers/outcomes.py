"""What a segment says by itself about the transactions that are open at its end.

A transaction index lists an abort only in the segment that has its marker. Losing that segment
would therefore reveal the aborted records in earlier segments.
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
    """Returns the aborted and the undecided open transactions in a segment's producer snapshot.

    `end_offset` is the segment's last offset. Each transaction is given as if an abort marker came
    right after the segment. Transactions that are known to commit are left out.

    Raises:
        CorruptIndexError: The snapshot is corrupt.
    """
    # The keys are True (commits), False (aborts) and None (undecided).
    by_committed = defaultdict(list)
    for _, producer_id, first_offset, committed in open_transactions(snapshot):
        by_committed[committed].append(
            AbortedTransaction(
                producer_id=producer_id,
                first_offset=first_offset,
                last_offset=end_offset + 1,
                last_stable_offset=-1,
            )
        )
    return OpenAtEnd(aborted=tuple(by_committed[False]), undecided=tuple(by_committed[None]))


def distinct_transactions(entries: Iterable[AbortedTransaction]) -> list[AbortedTransaction]:
    """The first entry of each transaction, by first offset."""
    found: dict[tuple[int, int], AbortedTransaction] = {}
    for entry in entries:
        found.setdefault((entry.first_offset, entry.producer_id), entry)
    return [found[key] for key in sorted(found)]
