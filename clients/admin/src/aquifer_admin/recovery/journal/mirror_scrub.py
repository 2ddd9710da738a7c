"""Checks that a rebuild could read the journal's mirror, while the cluster adds and deletes objects."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from aquifer_core.errors import (
    CorruptDataError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.journal.generations import generation_of, start_of
from aquifer_core.journal.rounds import decode_rounds
from aquifer_core.journal.store import EpochUse, JournalMirror, JournalStore, MirrorObject

from aquifer_admin.cluster.lookup import in_parallel


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorDamage:
    """Its `problem` is `missing`, `corrupt` or `unknown_key`. A missing object has no `name`."""

    problem: str
    name: str | None = None
    detail: str


@dataclass(frozen=True, slots=True)
class _Checked:
    """`first_sequence` is None for an object that was not read; it is then assumed to leave no gap."""

    name: MirrorObject
    first_sequence: int | None = None
    damage: MirrorDamage | None = None


async def scrub_mirror(
    database: JournalStore, mirror: JournalMirror, *, shallow: bool
) -> list[MirrorDamage]:
    """The damage to objects of the database's generation that are not due for deletion. `shallow` reads only their names."""
    if not (shards := await database.describe()).shards:
        return []
    [shard] = shards.shards
    generation, used_before = generation_of(shard.head.sequence), await database.epoch_use()

    async def listed() -> list[MirrorObject]:
        names = await mirror.objects()
        return [each for each in names if generation_of(each.last_sequence) == generation]

    # A listing may skip an object that is written meanwhile, and include a later one.
    settled = max((each.last_sequence for each in await listed()), default=0)
    names = await listed()
    checked = (
        [_Checked(each) for each in names]
        if shallow
        else [each for each in await in_parallel(_check(mirror, name) for name in names) if each]
    )
    # Read last, so that whatever was deleted so far counts as free.
    use = await database.epoch_use() or EpochUse(
        cluster_id=shards.cluster_id, floor=shards.wal_floor, used=frozenset()
    )
    start = start_of(generation).sequence
    gaps = [each for each in _gaps(checked, start, use) if each.start <= settled]
    if shard.checkpoint_sequence > max(start, settled):
        gaps.append(range(max(start, settled) + 1, shard.checkpoint_sequence + 1))
    details = [f"no object has rounds {each[0]}-{each[-1]}" for each in gaps]
    details += _lost_epochs(use.used & used_before.used if used_before else (), names)
    return [
        *_one_per_key(
            each.damage for each in checked if each.damage and not use.is_free(each.name.wal_epoch)
        ),
        *(MirrorDamage(problem="missing", detail=each) for each in details),
    ]


async def _check(mirror: JournalMirror, name: MirrorObject) -> _Checked | None:
    def damaged(problem: str, detail: str) -> _Checked:
        return _Checked(name, damage=MirrorDamage(problem=problem, name=name.text, detail=detail))

    try:
        rounds = decode_rounds(await mirror.get(name))
    except RemoteResourceNotFoundError:
        return None
    except CorruptDataError as error:
        return damaged("corrupt", error.message)
    except PreconditionError as error:
        if error.reason is not ErrorReason.ENCRYPTION_KEY_UNAVAILABLE:
            raise
        return damaged("unknown_key", error.message)
    last = (rounds[-1].wal_epoch, rounds[-1].head.sequence) if rounds else None
    if last != (name.wal_epoch, name.last_sequence):
        return damaged("corrupt", "it does not hold the rounds that its name states")
    return _Checked(name, rounds[0].head.sequence)


def _gaps(checked: Iterable[_Checked], reached: int, use: EpochUse) -> Iterator[range]:
    """The absent rounds that cannot have been in a deleted epoch (J6)."""
    runs = sorted(
        (each.first_sequence or each.name.last_sequence, each.first_sequence is None, each.name)
        for each in checked
    )
    epoch = 0
    for first, is_unread, name in runs:
        if first > reached + 1 and not is_unread and not _has_free(use, epoch, name.wal_epoch):
            yield range(reached + 1, first)
        reached, epoch = max((reached, epoch), (name.last_sequence, name.wal_epoch))


def _has_free(use: EpochUse, first: int, last: int) -> bool:
    """The epochs jump at a rebuild, so only those are tried at which a free range can start."""
    starts = (first, *(end + 1 for _, end in use.used))
    return any(use.is_free(each) for each in starts if first <= each <= last)


def _lost_epochs(used: Iterable[tuple[int, int]], names: Sequence[MirrorObject]) -> list[str]:
    """Finds the loss of the oldest objects, which looks like their deletion in the sequence of rounds."""
    stored = {each.wal_epoch for each in names}
    return [
        f"no object has the untiered entries of WAL epochs {first}-{last}"
        for first, last in sorted(used)
        # A range from 0 is no chunk's: it keeps the files from before an unconfirmed rebuild.
        if first > 0 and not any(first <= each <= last for each in stored)
    ]


def _one_per_key(found: Iterable[MirrorDamage]) -> list[MirrorDamage]:
    """A key can be missing for thousands of objects. The first stands for all."""
    groups: dict[object, list[MirrorDamage]] = {}
    for each in found:
        groups.setdefault(each.detail if each.problem == "unknown_key" else each, []).append(each)
    return [
        replace(first, detail=f"{first.detail} (and {len(rest)} more)") if rest else first
        for first, *rest in groups.values()
    ]
