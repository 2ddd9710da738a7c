"""Checks that a rebuild could read the journal's mirror, while the cluster adds and deletes objects."""

from collections import defaultdict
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
from aquifer_core.journal.shards import name_in_shard
from aquifer_core.journal.store import EpochUse, JournalMirror, JournalStore, MirrorObject

from aquifer_admin.cluster.lookup import in_parallel


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorDamage:
    """A damaged part of the mirror.

    `problem` is `missing`, `corrupt` or `unknown_key`. A missing object has no `name`.
    """

    problem: str
    name: str | None = None
    detail: str


@dataclass(frozen=True, slots=True)
class _Checked:
    """The result of checking an object.

    If it was not read, `first_sequence` is None and it is assumed to leave no gap.
    """

    name: MirrorObject
    first_sequence: int | None = None
    damage: MirrorDamage | None = None


async def scrub_mirror(
    database: JournalStore, mirror: JournalMirror, *, shallow: bool
) -> list[MirrorDamage]:
    """The damage to objects of the database's generation that are not due for deletion.

    `shallow` reads only their names.
    """
    if not (shards := await database.describe()).shards:
        return []
    generation = generation_of(shards.shards[0].head.sequence)
    used_before = [await database.epoch_use(info.shard) for info in shards.shards]

    async def listed() -> defaultdict[int, list[MirrorObject]]:
        by_shard = defaultdict(list)
        for name in await mirror.objects():
            if generation_of(name.last_sequence) == generation:
                by_shard[name.shard].append(name)
        return by_shard

    # A listing may skip an object that is written meanwhile, and include a later one.
    earlier, names = await listed(), await listed()
    wanted = [name for info in shards.shards for name in names[info.shard]]
    checked = (
        [_Checked(name) for name in wanted]
        if shallow
        else list(filter(None, await in_parallel(_check(mirror, name) for name in wanted)))
    )
    # Read last, so that whatever was deleted so far counts as free.
    use = await database.epoch_use() or EpochUse(
        cluster_id=shards.cluster_id, floor=shards.wal_floor, used=frozenset()
    )
    start, details = start_of(generation).sequence, []
    for info, before in zip(shards.shards, used_before, strict=True):
        settled = max((name.last_sequence for name in earlier[info.shard]), default=0)
        own = (result for result in checked if result.name.shard == info.shard)
        gaps = [gap for gap in _gaps(own, start, use) if gap.start <= settled]
        if info.checkpoint_sequence > max(start, settled):
            gaps.append(range(max(start, settled) + 1, info.checkpoint_sequence + 1))
        lost = [f"no object has rounds {gap[0]}-{gap[-1]}" for gap in gaps]
        lost += _lost_epochs(use.used & before.used if before else (), names[info.shard])
        details += [name_in_shard(detail, info.shard) for detail in lost]
    return [
        *_one_per_key(
            result.damage
            for result in checked
            if result.damage and not use.is_free(result.name.wal_epoch)
        ),
        *(MirrorDamage(problem="missing", detail=detail) for detail in details),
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
    """Yields the missing rounds that cannot have been deleted with their WAL epoch."""
    runs = sorted(
        (
            result.first_sequence or result.name.last_sequence,
            result.first_sequence is None,
            result.name,
        )
        for result in checked
    )
    epoch = 0
    for first, is_unread, name in runs:
        if first > reached + 1 and not is_unread and not _has_free(use, epoch, name.wal_epoch):
            yield range(reached + 1, first)
        reached, epoch = max((reached, epoch), (name.last_sequence, name.wal_epoch))


def _has_free(use: EpochUse, first: int, last: int) -> bool:
    """Whether an epoch in the range may be deleted.

    Epochs jump at a rebuild, so only the possible starts of free ranges are tried.
    """
    starts = (first, *(end + 1 for _, end in use.used))
    return any(use.is_free(epoch) for epoch in starts if first <= epoch <= last)


def _lost_epochs(used: Iterable[tuple[int, int]], names: Sequence[MirrorObject]) -> list[str]:
    """Finds the loss of the oldest objects, which looks like their deletion in the sequence of rounds."""
    stored = {name.wal_epoch for name in names}
    return [
        f"no object has the untiered entries of WAL epochs {first}-{last}"
        for first, last in sorted(used)
        # A range from 0 belongs to no journal chunk: it keeps the files from before an unconfirmed rebuild.
        if first > 0 and not any(first <= epoch <= last for epoch in stored)
    ]


def _one_per_key(damages: Iterable[MirrorDamage]) -> list[MirrorDamage]:
    """Reports each unknown encryption key once, since thousands of objects can need it."""
    groups: dict[object, list[MirrorDamage]] = {}
    for damage in damages:
        groups.setdefault(damage.detail if damage.problem == "unknown_key" else damage, []).append(
            damage
        )
    return [
        replace(first, detail=f"{first.detail} (and {len(rest)} more)") if rest else first
        for first, *rest in groups.values()
    ]
