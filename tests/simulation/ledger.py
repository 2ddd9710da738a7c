"""What users have written, and what the cluster has promised about it."""

import re
import time
from dataclasses import dataclass, field
from enum import Enum, auto

HOUR_S = 3600
GRACE_S = 24 * HOUR_S
TOKEN = re.compile(rb"<t\d+#\d+>")
"""Names a record. It is the value, or a tombstone's header."""
_MARGIN_S = 300


def token_of(fetched):
    return fetched.value or fetched.headers[0][1]


class Fate(Enum):
    UNKNOWN = auto()
    OPEN = auto()
    ABORTED = auto()
    STORED = auto()
    """It was acknowledged, or a consumer has got it."""


@dataclass(eq=False, kw_only=True)
class Record:
    """A record that was sent.

    Attributes:
        kept_until_s: Set once a user has allowed its deletion. Until then, it must be readable or restorable.
        disaster: `disks` or `object`, if a disaster has hit all its copies.
        may_move: A rebuild may give it another offset.
        is_compacted: One replica has compacted it away. Another may still serve it, because each compacts by itself.
        is_audited: `aquifer status` has run since it was stored, and since the last rebuild.
        facts: What was true when it was deleted. They tell known faults apart, and excuse nothing.
    """

    token: bytes
    partition: int = 0
    key: bytes = b""
    is_tombstone: bool = False
    is_transactional: bool = False
    written_s: float = field(default_factory=time.time)
    fate: Fate = Fate.UNKNOWN
    offset: int | None = None
    kept_until_s: float | None = None
    disaster: str | None = None
    may_move: bool = False
    is_compacted: bool = False
    is_audited: bool = False
    facts: frozenset[str] = frozenset()

    @property
    def is_kept(self):
        """Whether it was deleted, and can still be restored."""
        return not self.disaster and is_ahead(self.kept_until_s or 0)

    def give_up(self):
        self.kept_until_s, self.disaster = 0, None


@dataclass(eq=False, kw_only=True)
class Log:
    """A topic with one id, as it was last seen.

    Attributes:
        topic: Its entry in the Metadata response; None until it has been seen.
        origin: The log whose deleted segments it was made of.
        reading: The `Fetched` of each partition.
        seen_s: When it was last seen to exist. After a deletion it is restorable for `keep_s` from then.
        is_paused: It was restored, and the operator has not resumed its expiration.
    """

    name: str
    origin: "Log | None" = None
    records: list[Record] = field(default_factory=list)
    topic: object = None
    configs: dict[str, str] = field(default_factory=dict)
    reading: list = field(default_factory=list)
    is_live: bool = False
    may_be_deleted: bool = False
    was_compacted: bool = False
    has_lost_records: bool = False
    is_erased: bool = False
    erased_s: float = 0
    seen_s: float = 0
    keep_s: float = GRACE_S
    is_paused: bool = False

    @property
    def is_in_trash(self):
        return bool(self.topic) and not self.is_live and is_ahead(self.seen_s + self.keep_s)

    @property
    def stored(self):
        return [each for each in self.records if each.fate is Fate.STORED]

    @property
    def found(self):
        """The partition and offset of each token that was read."""
        return {
            token_of(each): (number, each.offset)
            for number, fetched in enumerate(self.reading)
            for each in fetched.records
        }

    def is_overwritten(self, record):
        """Whether compaction may have removed a record."""
        if not self.was_compacted:
            return False
        # A rebuild can append a batch after newer ones, and says so.
        later = [e for e in self.stored if e.offset is None or e.offset > (record.offset or 0)]
        return (record.is_tombstone and time.time() - record.written_s > HOUR_S) or any(
            (each.key, each.partition) == (record.key, record.partition)
            and each is not record
            and (each.fate is Fate.UNKNOWN or each in later)
            for each in self.records
        )

    def readable(self):
        found = self.found
        return [each for each in self.records if each.token in found]

    def restorable(self):
        """The deleted records that consumers no longer get, and the trash must return."""
        found = self.found
        kept = (each for each in self.stored if each.is_kept and each.token not in found)
        return [each for each in kept if not self.is_overwritten(each)]


@dataclass(eq=False)
class Group:
    """A group, with the tokens that it has got or was told to skip: since it was last rewound, and ever."""

    name: str
    passed: set[bytes] = field(default_factory=set)
    ever_passed: set[bytes] = field(default_factory=set)
    offsets: dict[int, int] = field(default_factory=dict)

    def take(self, tokens):
        self.passed.update(tokens)
        self.ever_passed |= self.passed

    def rewind(self, log):
        self.passed -= {each.token for each in log.records}


def is_ahead(time_s):
    return time.time() < time_s - _MARGIN_S
