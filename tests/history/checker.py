"""Checks what clients saw of one partition against its final log."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise


@dataclass
class History:
    """One producer at a time writes the values 0, 1, 2, ... Records are (offset, value) pairs.

    An acknowledgement has no offset (None) if the broker reported the retry as a duplicate.

    Attributes:
        at_risk: For each disaster, the range of values that it was allowed to destroy.
        delivered: By group, (offset, value, number of disasters before the delivery).
    """

    sent: int = 0
    acknowledged: list = field(default_factory=list)
    consumed: list = field(default_factory=list)
    at_risk: list = field(default_factory=list)
    delivered: dict = field(default_factory=dict)

    def acknowledged_until(self):
        """The value after the last acknowledged one."""
        return self.acknowledged[-1][1] + 1 if self.acknowledged else 0

    def safe_until(self, on_disk_until, tiered_until):
        """The first value that is neither below the value `on_disk_until` nor below the offset `tiered_until`."""
        tiered = [
            value + 1
            for offset, value in self.acknowledged
            if value >= on_disk_until and offset is not None and offset < tiered_until
        ]
        return max(tiered, default=on_disk_until)

    def may_be_lost(self, value, disasters_before=0):
        return any(value in each for each in self.at_risk[disasters_before:])


def violations(history, log):
    """Offending records by kind of violation; empty if the history is correct."""
    counts = Counter(value for _, value in log)
    records = set(log)
    consumed = set(history.consumed)
    consumed_until = max((offset for offset, _ in consumed), default=-1)
    found = {
        "lost": [
            each
            for each in history.acknowledged
            if each[1] not in counts and not history.may_be_lost(each[1])
        ],
        "moved": [
            (offset, value)
            for offset, value in history.acknowledged
            if offset is not None and value in counts and (offset, value) not in records
        ],
        "duplicated": [each for each in log if counts[each[1]] > 1],
        "reordered": [after for before, after in pairwise(log) if after[1] < before[1]],
        "never sent": [each for each in log if not 0 <= each[1] < history.sent],
        "dirty read": [each for each in history.consumed if each not in records],
        "consumer rewound": [
            after for before, after in pairwise(history.consumed) if after[0] <= before[0]
        ],
        "consumer skipped": [
            each for each in log if each[0] < consumed_until and each not in consumed
        ],
        "hole": _holes(history, log),
        "given-up record shown": _shown_again(history, log),
    }
    for group, deliveries in history.delivered.items():
        found[f"{group} skipped"] = undelivered(history, log, group)
        found[f"{group} dirty read"] = [
            (offset, value)
            for offset, value, disasters in deliveries
            if (offset, value) not in records and not history.may_be_lost(value, disasters)
        ]
    return {kind: examples for kind, examples in found.items() if examples}


def undelivered(history, log, group):
    """The acknowledged records of the log that a group has not received. Repeats are allowed."""
    acknowledged = {value for _, value in history.acknowledged}
    received = {each[:2] for each in history.delivered[group]}
    return [each for each in log if each[1] in acknowledged and each not in received]


def given_up(history, log):
    """The acknowledged records that disasters destroyed and were allowed to."""
    values = {value for _, value in log}
    return [
        each
        for each in history.acknowledged
        if each[1] not in values and history.may_be_lost(each[1])
    ]


def _holes(history, log):
    """A disaster may cut off the end of a log, but nothing before a record that survives it."""
    missing = given_up(history, log)
    holes = []
    for at_risk in history.at_risk:
        last = max((value for _, value in log if value in at_risk), default=-1)
        holes += [each for each in missing if at_risk.start <= each[1] < last]
    return holes


def _shown_again(history, log):
    """Records from before a disaster at offsets that the log has used again since."""
    shown = set()
    for at_risk in history.at_risk:
        later = [
            offset
            for offset, value in history.acknowledged
            if value >= at_risk.stop and offset is not None
        ]
        if later:
            resumed_at = min(later)
            shown.update(each for each in log if each[0] >= resumed_at and each[1] < at_risk.stop)
    return sorted(shown)


def transaction_violations(logs, aborted, committed_offset, histories=None):
    """Transaction n wrote the value n to every partition and committed the group offset n + 1.

    With `histories`, a partition may lack what a disaster put at risk there. Nothing excuses an aborted read.
    """
    values = [{value for _, value in log} for log in logs]
    visible = set.union(*values)
    expected_offset = max(visible, default=-1) + 1
    torn = {
        value
        for present, history in zip(values, histories or [History()] * len(logs), strict=True)
        for value in visible - present
        if not history.may_be_lost(value)
    }
    found = {
        "aborted read": sorted(visible & aborted),
        "torn transaction": sorted(torn),
        "torn offset commit": [committed_offset] if committed_offset != expected_offset else [],
    }
    return {kind: examples for kind, examples in found.items() if examples}
