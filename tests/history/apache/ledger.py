"""What the clients were told, what the operator has given up, and the rule that compares both with the logs.

Every record is a unique token such as `<<17>>`.
"""

import re
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise

_TOKEN = re.compile(rb"<<(\d+)>>")


def value_of(token):
    return b"<<%d>>" % token


def tokens_in(data):
    return set(map(int, _TOKEN.findall(data)))


@dataclass
class Attempt:
    """A transaction that processes one input record. `committed` is None if the client never learned the outcome."""

    input_offset: int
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


@dataclass
class Ledger:
    """Tokens are indexes of `sent`.

    Attributes:
        excused: They may be absent, because the operator has deleted them.
    """

    sent: list = field(default_factory=list)
    attempts: list = field(default_factory=list)
    excused: set = field(default_factory=set)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def send(self, topic, partition, attempt=None):
        with self._lock:
            token = len(self.sent)
            self.sent.append(Sent(topic, partition, time.time(), attempt))
        if attempt:
            attempt.tokens.append(token)
        return token

    def excuse(self, topic, condition):
        self.excused.update(
            token
            for token, each in enumerate(self.sent[:])
            if each.topic == topic and condition(each)
        )

    def promises(self):
        """The acknowledged plain records, and the attempts that a later commit proves to have
        ended. Take them before reading.
        """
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
        inputs = {each.input_offset for each in shown}
        last = max(inputs, default=0)
        found["input skipped"] = sorted(
            {each.input_offset for each in attempts if each.input_offset < last} - inputs
        )
        found["input repeated"] = [
            after.input_offset
            for before, after in pairwise(shown)
            if after.input_offset <= before.input_offset
        ]
        return {kind: examples for kind, examples in found.items() if examples}

    def _described(self, token):
        each = self.sent[token]
        return f"{each.topic}-{each.partition}@{each.offset} sent at {time.strftime('%X', time.gmtime(each.time_s))}"
