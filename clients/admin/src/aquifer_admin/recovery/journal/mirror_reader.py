"""Reads the generation of the journal that a rebuild continues.

The journal records which batch got which offset. A round is its entries of one database commit, and
has a sequence number. The mirror is the bucket's copy of the rounds, and each shard has its own
journal. Each rebuild starts a generation, and seals it with a round of `SEALING_TERM` if it found
no damage. Higher terms number the coordinators that have owned the shard since. The spool is a
temporary store for the entries.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.journal.entries import Bounds, Kind, decode_floor
from aquifer_core.journal.generations import REBUILD_TERM, SEALING_TERM, generation_of, start_of
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.rounds import Round, decode_rounds
from aquifer_core.journal.shards import FIRST_SHARD, name_in_shard
from aquifer_core.journal.store import JournalMirror, JournalStore, MirrorObject

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.recovery.journal.spool import Spool


@dataclass(slots=True)
class Generation:
    """What was read of one generation of a shard's journal, besides the entries in the spool.

    Attributes:
        bounds: The highest value of each bound, for every log that has an entry.
        floor: Every batch in a file of this WAL epoch or an earlier one is decided.
        wal_epoch: The highest WAL epoch of any round.
        is_used: A coordinator has written entries other than floors, so brokers have run.
        first_epochs: By term, the lowest WAL epoch of its rounds.
    """

    number: int
    shard: int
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
        """The highest sequence number of the rounds that were found; 0 if there are none."""
        return max((last for _, last, _ in self._runs), default=0)

    def add(self, rounds: Sequence[Round], spool: Spool) -> None:
        """Adds a run of consecutive rounds. Runs may be added in any order. Raises `CorruptDataError`."""
        for round_ in rounds:
            entries = list(round_.entries())
            for key, entry in entries:
                self._note(round_, key, entry)
            spool.add_entries(round_.term, [pair for pair in entries if _is_spooled(pair[1])])
            self.wal_epoch = max(self.wal_epoch, round_.wal_epoch)
            first = self.first_epochs.get(round_.term, round_.wal_epoch)
            self.first_epochs[round_.term] = min(first, round_.wal_epoch)
        if rounds:
            last = rounds[-1]
            self._runs.append((rounds[0].head.sequence, last.head.sequence, last.wal_epoch))

    def missing_rounds(self, *, deletable: bool) -> list[range]:
        """Returns the ranges of sequence numbers that are missing before the last round.

        A round whose WAL epoch is at or below the floor is deleted once its entries are tiered. So
        a gap that follows such a round may be normal, and is included only with `deletable`.
        """
        missing = []
        # The highest sequence number so far, and the WAL epoch of that round.
        reached, reached_epoch = start_of(self.number).sequence, 0
        for first, last, wal_epoch in sorted(self._runs):
            if first > reached + 1 and (deletable or reached_epoch > self.floor):
                missing.append(range(reached + 1, first))
            reached, reached_epoch = max((reached, reached_epoch), (last, wal_epoch))
        return missing

    def _note(self, written: Round, key: LogKey, entry: bytes) -> None:
        """Updates the floor, `is_used` and the log's bounds from one entry of the round `written`.

        The floor is taken from the latest round, by term and sequence.
        """
        if entry[0] == Kind.FLOOR:
            if (round_order := (written.term, written.head.sequence)) >= self._floor_round:
                self._floor_round, self.floor = round_order, decode_floor(entry)
            return
        self.is_used |= written.term > SEALING_TERM  # A coordinator wrote it, and not a rebuild.
        if entry[0] != Kind.NOTICE:  # A notice is about a log of another shard.
            known = self.bounds.setdefault(key, Bounds())
            if entry[0] == Kind.BOUNDS:
                # Bounds never fall, so each field takes the higher of its two values.
                self.bounds[key] = Bounds(*map(max, known, Bounds.decode(entry), strict=True))


def _is_spooled(entry: bytes) -> bool:
    return entry[0] not in (Kind.FLOOR, Kind.BOUNDS)


async def read_journal(
    mirror: JournalMirror, database: JournalStore | None, spool: Spool, *, may_write: bool
) -> tuple[dict[int, Generation], int]:
    """Reads the entries of the generation to continue into the spool.

    Generations are tried from the newest to the oldest, until one is in force: it was sealed, or
    may have been used. A rebuild that was interrupted or found damage leaves an unsealed
    generation, which is skipped unless brokers have used it. So a repeated rebuild reads the same
    mirror objects as the first one, plus any that were restored since.

    Args:
        mirror: The cluster's mirror.
        database: The journal in the database, if that belongs to this cluster. It may have rounds
            that cannot be read from the mirror.
        may_write: Whether to copy the rounds that only the database has to the mirror. The rebuild
            deletes those rounds from the database, and a repeated rebuild would need them.

    Returns:
        What was read of the generation, by shard, and the number for the next generation. The first
            shard is always included.
    """
    objects: defaultdict[int, list[MirrorObject]] = defaultdict(list)
    for name in await mirror.objects():
        objects[generation_of(name.last_sequence)].append(name)
    shards = (await database.describe()).shards if database else ()
    database_generation = max((generation_of(shard.head.sequence) for shard in shards), default=0)
    # The candidates are the mirror's generations, or the database's if the mirror is empty.
    # Generation 0 is the last resort.
    newest_first = sorted({0, *(objects or [database_generation])}, reverse=True)
    for number in newest_first:
        spool.clear()
        database_shards = {info.shard for info in shards if database_generation == number}
        shard_ids = {FIRST_SHARD, *database_shards, *(name.shard for name in objects[number])}
        generations = {shard: Generation(number, shard) for shard in sorted(shard_ids)}
        await in_parallel(
            _read_object(mirror, name, generations[name.shard], spool) for name in objects[number]
        )
        is_in_force = False
        for shard, generation in generations.items():
            names = [name for name in objects[number] if name.shard == shard]
            if database and shard in database_shards:
                last_mirrored = max((name.last_sequence for name in names), default=0)
                await _read_database(
                    database, generation, spool, mirror if may_write else None, last_mirrored
                )
            is_in_force |= _is_in_force(generation, {name.term for name in names})
        if is_in_force:
            break
    for shard, generation in generations.items():
        for missing in generation.missing_rounds(deletable=False):
            cause = f"rounds {missing[0]}-{missing[-1]} are missing from the mirror"
            generation.damage.append(name_in_shard(cause, shard))
    return generations, max(newest_first[0], database_generation) + 1


def _is_in_force(generation: Generation, terms: set[int]) -> bool:
    """Whether a rebuild must continue this generation, and not an earlier one.

    It must if the generation was sealed, or was or may have been used. `terms` holds the terms in
    the names of the generation's mirror objects.
    """
    had_coordinator = max(terms, default=0) > SEALING_TERM
    # The coordinator's entries may have been in rounds that are damaged or missing.
    may_have_been_used = had_coordinator and bool(
        generation.damage or generation.missing_rounds(deletable=True)
    )
    return SEALING_TERM in terms or generation.is_used or may_have_been_used


async def _read_object(
    mirror: JournalMirror, name: MirrorObject, generation: Generation, spool: Spool
) -> None:
    """Adds the rounds of one mirror object to the generation, or records the object as damage."""
    try:
        generation.add(decode_rounds(await mirror.get(name)), spool)
    except RemoteResourceNotFoundError:
        # A running cluster has deleted the object. If it was needed, its rounds or offsets are
        # reported as missing later.
        pass
    except CorruptDataError as error:
        generation.damage.append(f"mirror object {name.text} is corrupt: {error.message}")


async def _read_database(
    database: JournalStore,
    generation: Generation,
    spool: Spool,
    mirror: JournalMirror | None,
    mirrored: int,
) -> None:
    """Adds the rounds in the database to the generation, after the mirror has been read.

    If `mirror` is given, each round that only the database could supply is also copied to the
    mirror. `mirrored` is the highest sequence number in the names of the mirror's objects, whether
    readable or not.
    """
    last_readable, missing = generation.last_sequence, generation.missing_rounds(deletable=False)
    try:
        async with aclosing(database.rounds(generation.shard)) as rounds:
            async for round_ in rounds:
                generation.add([round_], spool)
                sequence = round_.head.sequence
                is_only_copy = sequence > last_readable or any(sequence in gap for gap in missing)
                if mirror is not None and is_only_copy:
                    # Up to `mirrored`, a corrupt object may already have the round's usual name.
                    # `REBUILD_TERM` gives the copy a different name.
                    term = round_.term if sequence > mirrored else REBUILD_TERM
                    name = MirrorObject(round_.wal_epoch, generation.shard, term, sequence)
                    await mirror.put(name, round_.data)
    except CorruptDataError as error:
        generation.damage.append(f"the journal in the database is corrupt: {error.message}")
