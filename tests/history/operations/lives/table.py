"""What one partition was sent and what became of it, and the rules that compare that with what a consumer gets.

A partition has one writer, which waits for each answer. The order of the tokens is therefore the only valid order of the log,
also for records that were never acknowledged.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple


class Claim(Enum):
    """What a consumer may expect of a record."""

    KEPT = auto()
    """It is served, unless compaction has removed it."""
    IN_DOUBT = auto()
    """It was not acknowledged, or its only copy may be lost. The next complete read decides."""
    GONE = auto()
    """It was in doubt and not served, so another record may have its offset."""
    ABORTED = auto()


@dataclass
class Entry:
    """A record.

    Attributes:
        era: Retention deletes whole eras, the lowest first.
        offset: As it was acknowledged or last read.
        is_deleted: It may be absent, because the operator has deleted it or accepted its loss. Its offset stays taken.
        may_move: A rebuild may have given it another offset, because the journal's mirror lacked it.
    """

    token: int
    key: str
    is_tombstone: bool = False
    is_transactional: bool = False
    era: int = 0
    time_s: float = 0
    offset: int | None = None
    claim: Claim = Claim.IN_DOUBT
    is_deleted: bool = False
    may_move: bool = False

    def __str__(self):
        return f"{'tombstone' if self.is_tombstone else 'value'} <<{self.token}>> of {self.key} at {self.offset}"

    @property
    def is_promised(self):
        return self.claim is Claim.KEPT and not self.is_deleted


class Reading(NamedTuple):
    """What a read_committed consumer got from the log's start to `stable`.

    Attributes:
        records: Offset and token of each.
        accepted: The offsets of accepted gaps.
        stored_end, stored: Where the partition's segments ended before the read, and their tokens, if it is compacted in the bucket.
    """

    start: int
    stable: int
    end: int
    records: list
    accepted: tuple = ()
    stored_end: int = 0
    stored: frozenset = frozenset()


@dataclass
class Table:
    """Attributes:
    entries: By token.
    was_compacted: The topic has had the policy `compact` at some time.
    reordered: Offsets at which a rebuild has reported that it put records after later ones.
    refilled: Offsets at which a rebuild has appended the records of a gap. They may not undo a later write of a compacted key.
    lost_markers: By how much a rebuild may have lowered the offsets that may move.
    """

    entries: dict = field(default_factory=dict)
    was_compacted: bool = False
    lost_markers: int = 0
    reordered: list = field(default_factory=list)
    refilled: list = field(default_factory=list)

    def where(self, condition=lambda _: True):
        return [each for each in self.entries.values() if condition(each)]

    def acknowledge(self, entries, offset):
        """Notes the offsets of a batch, and returns violations as `violations` does."""
        taken = self._highest_offset()
        for number, each in enumerate(entries):
            each.offset = offset + number
            each.claim = Claim.IN_DOUBT if each.is_transactional else Claim.KEPT
        return {"offset given twice": [f"{entries[0]}, after {taken}"]} if offset <= taken else {}

    def delete(self, condition):
        for each in self.where(condition):
            each.is_deleted = True

    def doubt(self, condition):
        for each in self.where(lambda each: each.claim is Claim.KEPT and condition(each)):
            each.claim = Claim.IN_DOUBT

    def let_move(self, since_s):
        """For a rebuild whose mirror lacked what was sent from this time on."""
        self.lost_markers = len(self.where(lambda each: each.is_transactional))
        for each in self.where(lambda each: each.time_s >= since_s):
            each.may_move = True

    def violations(self, reading):
        """Examples by kind."""
        counts = Counter(token for _, token in reading.records)
        served = [
            (at, self.entries[token]) for at, token in reading.records if token in self.entries
        ]
        absent = self.where(
            lambda each: (
                each.is_promised
                and each.token not in counts
                and not reading.stable <= each.offset < reading.end
            )
        )
        last = {each.key: each for _, each in served}
        removable = self._removable(counts)
        found = {
            "lost": [each for each in absent if each.token not in removable],
            "erased value served": [
                f"{last[each.key]}, without the {each}"
                for each in absent
                if each.is_tombstone
                and each.key in last
                and last[each.key].token < each.token
                and not last[each.key].is_tombstone
            ],
            "served after it left the bucket": [
                each
                for at, each in served
                if at < reading.stored_end
                and each.token in removable
                and each.token not in reading.stored
                and not each.is_tombstone
            ],
            "intact record given up": [
                each
                for _, each in served
                if each.is_promised and any(each.offset in gap for gap in reading.accepted)
            ],
            "foreign record": sorted(counts.keys() - self.entries.keys()),
            "duplicated": [token for token, count in counts.items() if count > 1],
            "aborted read": [each for _, each in served if each.claim is Claim.ABORTED],
            "moved": [f"{each} is at {at}" for at, each in served if self._has_moved(each, at)],
            "overtaken": list(self._overtaken(served)),
            "end fell": [f"to {reading.end}, after offset {self._highest_offset()}"]
            * (reading.end <= self._highest_offset()),
        }
        return {kind: list(map(str, each)) for kind, each in found.items() if each}

    def observe(self, reading, *, is_final):
        """What has been served must stay. A final reading also shows that the other records in doubt are gone."""
        offsets = {token: offset for offset, token in reading.records}
        for each in self.where(lambda each: each.claim is not Claim.ABORTED):
            if each.token in offsets:
                each.offset, each.claim, each.may_move = offsets[each.token], Claim.KEPT, False
            elif is_final and each.claim is Claim.IN_DOUBT:
                each.claim = Claim.GONE
        for token, offset in offsets.items():
            if (late := self.entries.get(token)) and self._may_overtake(offset):
                self.delete(
                    lambda each, late=late: (
                        each.key == late.key
                        and each.token > late.token
                        and each.offset is not None
                        and each.offset < late.offset
                    )
                )

    def _may_overtake(self, offset):
        return any(offset in each for each in self.reordered)

    def _overtaken(self, served):
        """Records that follow a later one whose offset is fixed."""
        newest, newest_by_key = None, {}
        for offset, each in served:
            is_refill = any(offset in offsets for offsets in self.refilled)
            later = newest_by_key.get(each.key) if is_refill else newest
            if later and each.token < later.token:
                if not self._may_overtake(offset):
                    yield f"{each} is at {offset}, after the {later}"
            elif each.claim is Claim.KEPT and not each.may_move:
                newest_by_key[each.key] = each
                newest = each if not newest or each.token > newest.token else newest

    def _highest_offset(self):
        kept = self.where(lambda each: each.claim is Claim.KEPT)
        return max((each.offset - each.may_move * self.lost_markers for each in kept), default=-1)

    def _has_moved(self, entry, offset):
        if entry.claim is not Claim.KEPT:
            return False
        return (
            offset < entry.offset - self.lost_markers if entry.may_move else offset != entry.offset
        )

    def _removable(self, served):
        """The tokens that compaction may have removed. A tombstone can remove a value and itself without ever being seen.

        The last record stays, unless a rebuild has appended older ones.
        """
        if not self.was_compacted:
            return set()
        by_key = defaultdict(int)
        for each in self.where(lambda each: each.claim is not Claim.ABORTED):
            if each.offset is not None or each.is_tombstone or each.token in served:
                by_key[each.key] = max(by_key[each.key], each.token)
        removable = self.where(lambda each: each.is_tombstone or each.token < by_key[each.key])
        written = [each.token for each in self.where(lambda each: each.claim is not Claim.ABORTED)]
        last = None if self.reordered or self.refilled else max(written, default=None)
        return {each.token for each in removable} - {last}
