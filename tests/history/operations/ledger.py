"""What the clients were told, what the operator has given up, and the rule that compares both with the logs.

Every record is a unique token such as `<<17>>`, so the tokens in an object say what its loss costs.
"""

import re
import threading
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from itertools import pairwise, permutations

_TOKEN = re.compile(rb"<<(\d+)>>")
_KEYS = 7


def value_of(token):
    return b"<<%d>>" % token


def tokens_in(data):
    return set(map(int, _TOKEN.findall(data)))


@dataclass
class Attempt:
    """A transaction that processes one input record. `committed` is None if the client never learned the outcome."""

    input_offset: int
    input_token: int
    rebuilds: int
    committed: bool | None = False
    tokens: list = field(default_factory=list)


@dataclass
class Sent:
    """`offset` is set once it is acknowledged, to -1 if the broker named none."""

    topic: str
    partition: int
    time_s: float
    attempt: Attempt | None = None
    offset: int | None = None
    acknowledged_s: float | None = None
    key: str = ""

    def may_precede(self, other):
        """In the log of `other`, whose offset is known."""
        if self.offset in (None, -1):
            return self.time_s <= other.acknowledged_s
        return self.offset < other.offset


@dataclass
class Ledger:
    """Tokens are indexes of `sent`.

    Attributes:
        excused: They may be absent, because the operator has deleted them or accepted their loss.
        destroyed: Their object is lost. That excuses nothing until a command has said so.
        repeat_keys: The topics whose next records have one of a few keys. All other keys are unique, so compaction must keep them.
    """

    sent: list = field(default_factory=list)
    attempts: list = field(default_factory=list)
    excused: set = field(default_factory=set)
    destroyed: set = field(default_factory=set)
    repeat_keys: set = field(default_factory=set)
    rebuilds: int = 0
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def send(self, topic, partition, attempt=None):
        with self._lock:
            token = len(self.sent)
            key = f"repeated-{token % _KEYS}" if topic in self.repeat_keys else str(token)
            self.sent.append(Sent(topic, partition, time.time(), attempt, key=key))
        if attempt:
            attempt.tokens.append(token)
        return token

    def excuse(self, topic, condition):
        self.excused.update(
            token
            for token, each in enumerate(self.sent[:])
            if each.topic == topic and condition(each)
        )

    def excuse_before(self, token):
        kept = self.sent[token]
        self.excuse(
            kept.topic, lambda each: each.partition == kept.partition and each.may_precede(kept)
        )

    def accept_loss(self, topic):
        self.excused.update(token for token in self.destroyed if self.sent[token].topic == topic)

    def promises(self):
        """The acknowledged plain records, and the attempts that a later commit proves to have ended. Take them before reading."""
        plain = {
            token
            for token, each in enumerate(self.sent[:])
            if each.offset is not None and not each.attempt
        }
        attempts = self.attempts[:]
        last = max((number for number, each in enumerate(attempts) if each.committed), default=0)
        return plain, attempts[:last]

    def violations(self, promises, served):
        """Examples by kind. `served` has every token that a read_committed consumer got."""
        (plain, attempts), counts = promises, Counter(served)
        allowed = counts.keys() | self.excused
        allowed |= self._superseded(allowed)
        shown = [each for each in attempts if not counts.keys().isdisjoint(each.tokens)]
        tokens = {
            "lost": plain - allowed,
            "duplicated": {token for token, count in counts.items() if count > 1},
            "aborted read": {
                token
                for each in shown
                if each.committed is False
                for token in each.tokens
                if token in counts
            },
            "lost commit": {token for each in attempts if each.committed for token in each.tokens}
            - allowed,
            "torn transaction": {
                token for each in shown if each.committed is None for token in each.tokens
            }
            - allowed,
        }
        found = {
            kind: [self._described(token) for token in sorted(each)]
            for kind, each in tokens.items()
        }
        # A lost WAL file can take an input record, or all results of one.
        done = [
            *shown,
            *(each for each in attempts if self.destroyed.issuperset(each.tokens or [-1])),
        ]
        inputs = {each.input_offset for each in done}
        last = max(inputs, default=0)
        found["input skipped"] = sorted(
            {
                each.input_offset
                for each in attempts
                if each.input_offset < last and each.input_token not in self.destroyed
            }
            - inputs
        )
        # A rebuild returns groups to the last manifest.
        found["input repeated"] = [
            after.input_offset
            for before, after in pairwise(shown)
            if after.input_offset <= before.input_offset and after.rebuilds == before.rebuilds
        ]
        return {kind: examples for kind, examples in found.items() if examples}

    def _superseded(self, accounted):
        """The tokens that compaction may remove. A record of an aborted transaction supersedes nothing."""
        by_key = defaultdict(list)
        for token, each in enumerate(self.sent[:]):
            by_key[each.topic, each.partition, each.key].append((token, each))
        return {
            token
            for records in by_key.values()
            for (token, each), (other, later) in permutations(records, 2)
            if other in accounted
            and not (later.attempt and later.attempt.committed is False)
            and (later.offset in (None, -1) or each.may_precede(later))
        }

    def _described(self, token):
        each = self.sent[token]
        return f"{each.topic}-{each.partition}@{each.offset} sent at {time.strftime('%X', time.gmtime(each.time_s))}"
