"""What users have written, and what they have seen since.

Only `excuses` changes an attribute that is called `excused`.
"""

import math
import re
import time
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple
from uuid import UUID

from aquifer_core.formats.batches.records import Record as Read
from kio.schema.metadata.v12.response import MetadataResponseTopic

from simulation.model.policy import GRACE_S, Policy

TOKEN = re.compile(rb"<t\d+#\d+>")
"""Names a record. It is the value, or a tombstone's header."""


def token_of(read: Read) -> bytes:
    return bytes(read.value or read.headers[0][1] or b"")


class CalmClock:
    """Counts the seconds in which the cluster was whole, and so could do its work. Skipped time does not count."""

    def __init__(self) -> None:
        self._stopped_s: float | None = None
        self._missed_s = 0.0

    @property
    def now_s(self) -> float:
        return (self._stopped_s or time.monotonic()) - self._missed_s

    def stop(self) -> None:
        self._stopped_s = self._stopped_s or time.monotonic()

    def resume(self) -> None:
        self._missed_s, self._stopped_s = time.monotonic() - self.now_s, None


calm = CalmClock()


class Fate(Enum):
    UNKNOWN = auto()
    OPEN = auto()
    ABORTED = auto()
    STORED = auto()
    """It was acknowledged, or a consumer has got it."""


class Medium(Enum):
    SEGMENT = auto()
    """A whole segment that metadata lists as finished, or that is in the trash."""
    SPARE_SEGMENT = auto()
    """Any other whole segment: a rewrite has replaced it, or its copy is not recorded yet."""
    WAL = auto()
    """A WAL file of a coordinated topic."""
    PLACEHOLDER = auto()
    """A replica's entry for a batch of a leader-based topic, together with its WAL file."""
    DISK = auto()


class Copy(NamedTuple):
    """A copy of a record. `place` is the key of an object, or the name of a broker."""

    medium: Medium
    place: str

    @property
    def is_trashed(self) -> bool:
        return self.place.startswith("_aquifer/trash/")


@dataclass(kw_only=True)
class Deletion:
    """A user's permission to delete a record.

    Attributes:
        since_s: The earliest time at which it can have been deleted.
        keep_s: For that long afterwards it must be restorable, and for `longest_s` it may be.
        asked_s: When it was last asked for, by the calm clock.
        gone_s: When it was first missed, by the calm clock.
        final_s: From then on it must not return.
        is_confirmed: DeleteRecords has succeeded, so its topic must not serve it again.
        is_in_bucket: The bucket shows that it was deleted, so no rebuild may undo that.
        was_emptied: `aquifer trash empty` has succeeded since it was gone.
        is_erased: Its segments were erased from the trash, so its bytes must go.
    """

    since_s: float
    keep_s: float
    longest_s: float
    asked_s: float
    gone_s: float | None = None
    final_s: float = math.inf
    is_confirmed: bool = False
    is_in_bucket: bool = False
    was_emptied: bool = False
    is_erased: bool = False


@dataclass(kw_only=True)
class RecordExcuses:
    """The excuses of a record.

    Attributes:
        lost_copies: Its last copies, if a disaster has destroyed them. That was at `lost_s`.
        is_flushed: Its disks have had the time to store it, so a power cut is no excuse.
        may_move: A rebuild may give it another offset.
        may_hang: The outcome of its transaction may be lost.
        may_be_redelivered: A rebuild may have lost its acceptance by the share group.
        was_compacted: One replica has compacted it away. Another may still serve it.
        is_unaudited: No audit can remember it, so its loss needs no finding.
        is_written_off: Its topic does not owe it: another one does, or its loss has been dealt with.
    """

    deletion: Deletion | None = None
    lost_copies: frozenset[Copy] = frozenset()
    lost_s: float = 0
    is_flushed: bool = False
    may_move: bool = False
    may_hang: bool = False
    may_be_redelivered: bool = False
    was_compacted: bool = False
    is_unaudited: bool = True
    is_written_off: bool = False


@dataclass(eq=False, kw_only=True)
class Record:
    """A record that was sent. A command has said that the trash keeps it until `promised_s`.

    `companions` are all records of its transaction, once a commit has been asked for.

    It `is_processed` once its share group has tried to accept it. That was confirmed at
    `accepted_s`, by the calm clock.
    """

    token: bytes
    partition: int = 0
    key: bytes = b""
    is_tombstone: bool = False
    is_transactional: bool = False
    companions: Sequence[Record] = field(default=(), repr=False)
    written_s: float = field(default_factory=time.time)
    fate: Fate = Fate.UNKNOWN
    offset: int | None = None
    promised_s: float = 0
    is_processed: bool = False
    accepted_s: float | None = None
    excused: RecordExcuses = field(default_factory=RecordExcuses)


class Fetched(NamedTuple):
    """What `read_committed` returns of a partition. `end` is the last stable offset."""

    records: list[Read]
    end: int
    high_watermark: int


@dataclass(kw_only=True)
class LogExcuses:
    """The excuses of a topic.

    Attributes:
        policies: The one that was last seen, and then any others that may be in force.
        may_expire: False between a restore and the operator's word.
        compacted_s: What was written until then may have been compacted.
        tombstones_s: The tombstones that were written until then may have been removed.
        may_be_deleted: If it is, it must be restorable for `keep_s` from when it was last seen.
        deleted_s: When its deletion was confirmed, by the calm clock. Only a restore may bring it back.
        final_s: When its deletion became final. It must not return, and if it `is_erased`, its bytes must go.
        doubted_s: When a command about it last failed, by the calm clock.
    """

    policies: list[Policy] = field(default_factory=lambda: [Policy()])
    may_expire: bool = True
    compacted_s: float = 0
    tombstones_s: float = 0
    may_be_deleted: bool = False
    keep_s: float = GRACE_S
    deleted_s: float | None = None
    final_s: float | None = None
    is_erased: bool = False
    doubted_s: float = -math.inf


@dataclass(eq=False, kw_only=True)
class Log:
    """A topic with one id, as it was last seen.

    Attributes:
        topic: None until it has been seen.
        origin: The log whose deleted segments it was made of.
        appeared_s: When it was created or last restored, by the calm clock.
        seen_s: When it was last seen to exist.
        read_s: The same by the monotonic clock, which dates disasters.
        promised_s: A command has said that the trash keeps it until then.
    """

    name: str
    origin: Log | None = None
    records: list[Record] = field(default_factory=list)
    topic: MetadataResponseTopic | None = None
    configs: dict[str, str] = field(default_factory=dict)
    reading: list[Fetched] = field(default_factory=list)
    is_live: bool = False
    has_lost_records: bool = False
    appeared_s: float = math.inf
    seen_s: float = 0
    read_s: float = 0
    promised_s: float = 0
    excused: LogExcuses = field(default_factory=LogExcuses)

    @property
    def stored(self) -> list[Record]:
        return [each for each in self.records if each.fate is Fate.STORED]

    @property
    def found(self) -> dict[bytes, tuple[int, int]]:
        """The partition and offset of each token that was read."""
        return {
            token_of(each): (number, each.offset)
            for number, fetched in enumerate(self.reading)
            for each in fetched.records
        }

    def readable(self) -> list[Record]:
        found = self.found
        return [each for each in self.records if each.token in found]


class Manifest(NamedTuple):
    """The ids of the topics in the bucket's newest cluster manifest. `deleted` includes those that are `erased`."""

    live: Container[UUID] = ()
    deleted: Container[UUID] = ()
    erased: Container[UUID] = ()


type Survey = Callable[[Log], dict[Record, frozenset[Copy]]]
"""Finds the copies that each record of a log has now."""


@dataclass(kw_only=True)
class GroupExcuses:
    """The tokens that a group may skip. Its results may repeat those of another `run`."""

    skipped: set[bytes] = field(default_factory=set)
    run: int = 0


@dataclass(eq=False)
class Group:
    """A group, with the tokens that it has got since it was last rewound, and those that it had passed before."""

    name: str
    got: set[bytes] = field(default_factory=set)
    once_passed: set[bytes] = field(default_factory=set)
    offsets: dict[int, int] = field(default_factory=dict)
    excused: GroupExcuses = field(default_factory=GroupExcuses)

    def take(self, tokens: Iterable[bytes]) -> None:
        self.got.update(tokens)
