"""What may be deleted from a partition, and what a consumer must receive. Both are judged against the ledger."""

import math
from collections import defaultdict
from dataclasses import dataclass

from history.checker import History, violations

_UNKNOWN = (None, -1)


@dataclass
class Allowance:
    """The deletions that the operator has allowed in a partition.

    Attributes:
        offset: Records below it may go.
        time_s: Records that were sent until then may go.
        size_bytes: The oldest records may go as long as the partition keeps this size.
    """

    offset: int = 0
    time_s: float = 0
    size_bytes: float = math.inf


def judge_log_start(ledger, tokens, allowance, start, stored_bytes):
    """Excuses a partition's tokens below its log start if their deletion was allowed, and returns the others.

    `stored_bytes` is the size that the partition has kept, in the bucket and in local segments that are not copied yet.
    """
    offsets = {token: ledger.sent[token].offset for token in tokens}
    known = {token: offset for token, offset in offsets.items() if offset not in _UNKNOWN}
    gone = [token for token, offset in known.items() if offset < start]
    forbidden = [
        token
        for token in gone
        if known[token] >= allowance.offset
        and ledger.sent[token].time_s > allowance.time_s
        and stored_bytes < allowance.size_bytes
    ]
    if not forbidden:
        allowance.offset = max(allowance.offset, start)
        ledger.excused.update(gone)
        # A retry can be acknowledged without an offset. Such a record is gone if a later one of its producer is.
        for stream in _streams(ledger, tokens):
            last = max(set(gone).intersection(stream), default=-1)
            ledger.excused.update(token for token in stream if token < last and token not in known)
    return forbidden


def consumer_violations(ledger, tokens, received):
    """Returns examples by kind, for the (offset, token) pairs that a read_committed consumer got from a partition.

    `tokens` are all that were sent to the partition. The consumer need not have reached its end.
    """
    found = defaultdict(list)
    position = max((offset for offset, _ in received), default=-1)
    for stream in map(set, _streams(ledger, tokens)):
        log = [(offset, token) for offset, token in received if token in stream]
        last, seen = max((token for _, token in log), default=-1), {token for _, token in log}
        history = History(sent=len(ledger.sent))
        for token in sorted(stream):
            sent = ledger.sent[token]
            if sent.offset is None or (sent.attempt and not sent.attempt.committed):
                continue
            is_due = token < last or 0 <= sent.offset < position
            if token in seen or (is_due and token not in ledger.excused):
                history.acknowledged.append((None if sent.offset < 0 else sent.offset, token))
        for kind, examples in violations(history, log).items():
            found["skipped" if kind == "lost" else kind] += examples
    own = set(tokens)
    for offset, token in received:
        attempt = ledger.sent[token].attempt
        if token not in own:
            found["of another partition"].append((offset, token))
        elif attempt and attempt.committed is False:
            found["aborted read"].append((offset, token))
    return dict(found)


def _streams(ledger, tokens):
    """Splits tokens into those of the plain and of the transactional producer. Each keeps its order."""
    return [
        [token for token in tokens if bool(ledger.sent[token].attempt) is transactional]
        for transactional in (False, True)
    ]
