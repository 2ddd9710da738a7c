"""Checks that a rebuild could read the journal's mirror, while the cluster keeps changing it.

The mirror is the bucket's copy of the coordinator's journal. Each mirror object holds consecutive
rounds (database commits) of one shard, and its name gives the last round's sequence number and WAL
epoch. A WAL epoch is free once its files and mirror objects may be deleted, so their absence is no
damage. `EpochUse` says which epochs are free, and which ranges of them are in use.
"""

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
    """Returns the missing and unreadable parts of the mirror's current generation.

    Each shard is checked for unreadable objects, for gaps in its sequence of rounds, and for WAL
    epochs that are in use but have no object. Objects of free WAL epochs are ignored. With
    `shallow`, only the objects' names are read.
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

    # The mirror is listed twice. A listing can miss an object that is being written, and yet
    # include a later one, which looks like a gap. All rounds up to the end of the first listing
    # (`settled_sequence`) were written before the second listing, so only gaps there are real.
    first_listing, names = await listed(), await listed()
    to_check = [name for info in shards.shards for name in names[info.shard]]
    checked = (
        [_Checked(name) for name in to_check]
        if shallow
        else list(filter(None, await in_parallel(_check(mirror, name) for name in to_check)))
    )
    # The use of epochs is read last, so that whatever was deleted so far counts as free.
    use = await database.epoch_use() or EpochUse(
        cluster_id=shards.cluster_id, floor=shards.wal_floor, used=frozenset()
    )
    start, details = start_of(generation).sequence, []
    for info, use_before in zip(shards.shards, used_before, strict=True):
        settled_sequence = max(
            (name.last_sequence for name in first_listing[info.shard]), default=0
        )
        shard_results = (result for result in checked if result.name.shard == info.shard)
        gaps = [gap for gap in _gaps(shard_results, start, use) if gap.start <= settled_sequence]
        # The mirror must reach at least the shard's checkpoint.
        if info.checkpoint_sequence > max(start, settled_sequence):
            gaps.append(range(max(start, settled_sequence) + 1, info.checkpoint_sequence + 1))
        lost = [f"no object has rounds {gap[0]}-{gap[-1]}" for gap in gaps]
        # The listing must have objects only for epochs that were in use both before and after it.
        lost += _lost_epochs(use.used & use_before.used if use_before else (), names[info.shard])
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
    """Reads one mirror object, and checks its rounds against its name. Returns None if it is gone."""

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
    """Yields the ranges of rounds after the sequence number `reached` that no object holds.

    A gap is ignored if a WAL epoch around it is free, because its rounds may have been deleted. A
    gap before an object that was not read is ignored too, since that object's first round is
    unknown.
    """
    # Each run is an object's first sequence number, whether it is unread, and its name. An unread
    # object is sorted by its last sequence number instead.
    runs = sorted(
        (
            result.first_sequence or result.name.last_sequence,
            result.first_sequence is None,
            result.name,
        )
        for result in checked
    )
    epoch = 0  # The WAL epoch of the round `reached`.
    for first, is_unread, name in runs:
        if first > reached + 1 and not is_unread and not _has_free(use, epoch, name.wal_epoch):
            yield range(reached + 1, first)
        reached, epoch = max((reached, epoch), (name.last_sequence, name.wal_epoch))


def _has_free(use: EpochUse, first: int, last: int) -> bool:
    """Whether any WAL epoch from `first` through `last` is free.

    The range can be huge, because a rebuild skips many epochs. It is enough to try `first`, and the
    epoch after each range that is in use.
    """
    starts = (first, *(end + 1 for _, end in use.used))
    return any(use.is_free(epoch) for epoch in starts if first <= epoch <= last)


def _lost_epochs(used: Iterable[tuple[int, int]], names: Sequence[MirrorObject]) -> list[str]:
    """Returns a message for each `used` range of WAL epochs in which the mirror has no object.

    This finds the loss of the oldest objects. The sequence numbers cannot show that loss, because
    the oldest objects are also deleted in normal operation.
    """
    mirrored_epochs = {name.wal_epoch for name in names}
    return [
        f"no object has the untiered entries of WAL epochs {first}-{last}"
        for first, last in sorted(used)
        # A range that starts at 0 needs no mirror object. It only protects the WAL files from
        # before a rebuild that is not confirmed yet.
        if first > 0 and not any(first <= epoch <= last for epoch in mirrored_epochs)
    ]


def _one_per_key(damages: Iterable[MirrorDamage]) -> list[MirrorDamage]:
    """Returns the damages, with all that name the same unknown encryption key merged into one.

    Thousands of objects can need one key. Any other damage forms a group of its own.
    """
    groups: dict[object, list[MirrorDamage]] = {}
    for damage in damages:
        groups.setdefault(damage.detail if damage.problem == "unknown_key" else damage, []).append(
            damage
        )
    return [
        replace(first, detail=f"{first.detail} (and {len(rest)} more)") if rest else first
        for first, *rest in groups.values()
    ]
