"""Reads the generation of the journal that a rebuild continues."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.journal.entries import Bounds, Kind, decode_floor
from aquifer_core.journal.generations import REBUILD_TERM, SEALING_TERM, generation_of, start_of
from aquifer_core.journal.logs import ONLY_SHARD, LogKey
from aquifer_core.journal.rounds import Round, decode_rounds
from aquifer_core.journal.store import JournalMirror, JournalStore, MirrorObject

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.recovery.journal.spool import Spool


@dataclass(slots=True)
class Generation:
    """What its rounds say besides the entries in the spool.

    Attributes:
        bounds: The highest of each field, for every log that has an entry.
        floor: Every batch in a file of this WAL epoch or an earlier one is decided.
        wal_epoch: The highest of any round.
        is_used: An owner has written more than floors, so brokers have run.
        first_epochs: By term, the lowest WAL epoch of its rounds.
    """

    number: int
    bounds: dict[LogKey, Bounds] = field(default_factory=dict)
    floor: int = -1
    wal_epoch: int = 0
    is_used: bool = False
    damage: list[str] = field(default_factory=list)
    first_epochs: dict[int, int] = field(default_factory=dict)
    _floor_round: tuple[int, int] = (-1, -1)
    # First and last sequence of consecutive rounds, and the WAL epoch of the last.
    _runs: list[tuple[int, int, int]] = field(default_factory=list)

    @property
    def is_empty(self) -> bool:
        """Whether no round was found."""
        return not self._runs

    @property
    def last_sequence(self) -> int:
        """Of the rounds that were found; 0 if none."""
        return max((last for _, last, _ in self._runs), default=0)

    def add(self, rounds: Sequence[Round], spool: Spool) -> None:
        """Takes consecutive rounds, in any order of calls. Raises `CorruptDataError`."""
        for each in rounds:
            spool.add_entries(
                each.term, [entry for entry in each.entries() if self._note(each, *entry)]
            )
            self.wal_epoch = max(self.wal_epoch, each.wal_epoch)
            first = self.first_epochs.get(each.term, each.wal_epoch)
            self.first_epochs[each.term] = min(first, each.wal_epoch)
        if rounds:
            last = rounds[-1]
            self._runs.append((rounds[0].head.sequence, last.head.sequence, last.wal_epoch))

    def missing_rounds(self, *, deletable: bool) -> list[range]:
        """Those before the last one. Rounds are `deletable` unless they follow one above the floor (J6)."""
        missing = []
        reached, reached_epoch = start_of(self.number).sequence, 0
        for first, last, wal_epoch in sorted(self._runs):
            if first > reached + 1 and (deletable or reached_epoch > self.floor):
                missing.append(range(reached + 1, first))
            reached, reached_epoch = max((reached, reached_epoch), (last, wal_epoch))
        return missing

    def _note(self, written: Round, key: LogKey, entry: bytes) -> bool:
        """Returns whether the entry belongs in the spool."""
        if entry[0] == Kind.FLOOR:
            if (place := (written.term, written.head.sequence)) >= self._floor_round:
                self._floor_round, self.floor = place, decode_floor(entry)
            return False
        self.is_used |= written.term > SEALING_TERM
        known = self.bounds.setdefault(key, Bounds())
        if entry[0] == Kind.BOUNDS:
            self.bounds[key] = Bounds(*map(max, known, Bounds.decode(entry)))
        return entry[0] != Kind.BOUNDS


async def read_journal(
    mirror: JournalMirror, database: JournalStore | None, spool: Spool, *, may_write: bool
) -> tuple[Generation, int]:
    """Fills the spool. Returns the generation that was read, and the number of the next.

    The generation of a rebuild that was interrupted or found damage is passed over until brokers have used it. A repeat
    therefore starts from the same objects, and from any that were restored since.

    Args:
        mirror: The cluster's.
        database: Its journal, if it is the same cluster's. It may have rounds that cannot be read from the mirror.
        spool: An empty one.
        may_write: Whether to mirror those rounds. A repeat needs them, and the rebuild deletes them from the database.
    """
    objects: defaultdict[int, list[MirrorObject]] = defaultdict(list)
    for name in await mirror.objects():
        objects[generation_of(name.last_sequence)].append(name)
    shards = (await database.describe()).shards if database else ()
    in_database = max((generation_of(each.head.sequence) for each in shards), default=0)
    numbers = sorted({0, *(objects or [in_database])}, reverse=True)
    for number in numbers:
        spool.clear()
        found = Generation(number)
        await in_parallel(_read_object(mirror, each, found, spool) for each in objects[number])
        if database and shards and in_database == number:
            mirrored = max((each.last_sequence for each in objects[number]), default=0)
            await _read_database(database, found, spool, mirror if may_write else None, mirrored)
        if _is_in_force(found, {each.term for each in objects[number]}):
            break
    for missing in found.missing_rounds(deletable=False):
        found.damage.append(f"rounds {missing[0]}-{missing[-1]} are missing from the mirror")
    return found, max(numbers[0], in_database) + 1


def _is_in_force(found: Generation, terms: set[int]) -> bool:
    has_owner = max(terms, default=0) > SEALING_TERM
    may_have_been_used = has_owner and bool(found.damage or found.missing_rounds(deletable=True))
    return SEALING_TERM in terms or found.is_used or may_have_been_used


async def _read_object(
    mirror: JournalMirror, name: MirrorObject, found: Generation, spool: Spool
) -> None:
    try:
        found.add(decode_rounds(await mirror.get(name)), spool)
    except RemoteResourceNotFoundError:
        pass  # A running cluster has deleted it. If it was needed, its rounds or offsets are reported.
    except CorruptDataError as error:
        found.damage.append(f"mirror object {name.text} is corrupt: {error.message}")


async def _read_database(
    database: JournalStore,
    found: Generation,
    spool: Spool,
    mirror: JournalMirror | None,
    mirrored: int,
) -> None:
    readable, missing = found.last_sequence, found.missing_rounds(deletable=False)
    try:
        async with aclosing(database.rounds(ONLY_SHARD)) as rounds:
            async for each in rounds:
                found.add([each], spool)
                sequence = each.head.sequence
                is_only_copy = sequence > readable or any(sequence in gap for gap in missing)
                if mirror is not None and is_only_copy:
                    # A corrupt object keeps its name, so the copies of its rounds need others.
                    term = each.term if sequence > mirrored else REBUILD_TERM
                    name = MirrorObject(each.wal_epoch, ONLY_SHARD, term, sequence)
                    await mirror.put(name, each.data)
    except CorruptDataError as error:
        found.damage.append(f"the journal in the database is corrupt: {error.message}")
