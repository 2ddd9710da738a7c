"""Checks what clients saw of one partition against its final log."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise


@dataclass
class History:
    """A single producer writes the values 0, 1, 2, ... Records are (offset, value) pairs.

    An acknowledgement has no offset (None) if the broker reported the retry as a duplicate.
    """

    sent: int = 0
    acknowledged: list = field(default_factory=list)
    consumed: list = field(default_factory=list)


def violations(history, log):
    """Offending records by kind of violation; empty if the history is correct."""
    counts = Counter(value for _, value in log)
    records = set(log)
    consumed = set(history.consumed)
    consumed_until = max((offset for offset, _ in consumed), default=-1)
    found = {
        "lost": [each for each in history.acknowledged if each[1] not in counts],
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
    }
    return {kind: examples for kind, examples in found.items() if examples}


def transaction_violations(logs, aborted, committed_offset):
    """Transaction n wrote the value n to every partition and committed the group offset n + 1."""
    values = [{value for _, value in log} for log in logs]
    visible = set.union(*values)
    expected_offset = max(visible, default=-1) + 1
    found = {
        "aborted read": sorted(visible & aborted),
        "torn transaction": sorted(visible - set.intersection(*values)),
        "torn offset commit": [committed_offset] if committed_offset != expected_offset else [],
    }
    return {kind: examples for kind, examples in found.items() if examples}
