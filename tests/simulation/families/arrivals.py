"""A rebuild meets a bucket that lacks objects, or has damaged ones.

The model knows nothing of that, so it excuses no record.
"""

import asyncio
import re
from collections import defaultdict
from functools import partial

from simulation import states
from simulation.life import Life, for_each
from simulation.machine.world import world
from simulation.operations import events
from simulation.operations.registry import side_event, side_operation
from simulation.places import tokens_in
from simulation.plan import Plan

DAMAGE_REPORTED = "a rebuild reports damage, and is repeated"
_MIRROR = r"_aquifer/journal/[^/]+/\d+/(\d+)-\d+-(\d+)"
_SEGMENT = re.compile(r"(t\d+-[^/]+/\d+/)\d+-")
"""Begins the keys of the segments at one offset of a partition."""
_KINDS = {
    "mirror": _MIRROR,
    "wal_files": r"wal/.*",
    "segment_data": r"t\d+-.*\.log",
    "segment_objects": r"t\d+-.*",
    "mirror_and_segments": rf"{_MIRROR}|t\d+-.*",
    "objects": rf"{_MIRROR}|t\d+-.*|wal/.*",
}
_COORDINATED = ("in_wal_files", "rolled", "merged", "compacted", "with_running_group")
_AGEING = (("hours_pass",), *[("minutes_pass",)] * 3)
_MIRROR_S = 2
_WRITES = 4


@side_operation
async def tier_more(life):
    """Makes segments whose WAL files and mirror objects are still there."""
    await life.write()
    await states.tier(3)(life)
    return True


async def _repeat(site, work):
    """Lets each life write a few times. Returns the mirror objects of the writes between the first and the last."""
    lives, objects = [each for each in site.lives if each.log.is_live], site.cluster.bucket.objects
    await site.operations_done()
    seen = []
    for _ in range(_WRITES):
        seen.append(set(objects))
        await for_each(lives, work)
    return [key for key in sorted(seen[-1] - seen[1]) if re.fullmatch(_MIRROR, key)]


def _ends_of_mirror(objects):
    """Returns the objects with each shard's last round.

    Nothing shows that those are missing, so no rebuild waits for them.
    """
    found = [each for key in objects if (each := re.fullmatch(_MIRROR, key))]
    last = {
        shard: max(int(e[2]) for e in found if e[1] == shard) for shard in {e[1] for e in found}
    }
    return {each[0] for each in found if int(each[2]) == last[each[1]]}


async def _rebuild_early(site, *, pattern, is_corrupt):
    """Follows "Objects that arrive later". Some objects arrive after a first rebuild, and the rest after a second."""
    cluster, objects = site.cluster, site.cluster.bucket.objects
    recent = await _repeat(site, Life.work)
    await asyncio.sleep(_MIRROR_S)
    cluster.kill(*cluster.names)
    keys = sorted(key for key in objects.keys() - _ends_of_mirror(objects))
    keys = [key for key in keys if re.fullmatch(pattern, key)]
    keys = [key for key in keys if world.chance.random() < (0.8 if key in recent else 0.3)]
    late = {key: objects.pop(key) for key in world.chance.sample(keys, len(keys))}
    world.note(f"these are late: {sorted(late)}")
    for key, (data, *rest) in late.items() if is_corrupt else ():
        objects[key] = data[: len(data) // 2], *rest

    async def attempt():
        for count in (len(late) // 2, len(late) - len(late) // 2):
            outcome = await site.insist("metadata", "rebuild", "--apply", patience_s=120)
            site.reached[DAMAGE_REPORTED] += outcome.code == 1
            objects.update(late.popitem() for _ in range(count))

    await events.rebuild(site, cluster.empty_database, first=attempt)
    for life in site.lives:
        if life.application:
            life.application.restart()


def _first_segments(objects):
    """Returns the keys of the first segment of each partition that has several."""
    starts = defaultdict(set)
    for found in filter(None, map(_SEGMENT.match, objects)):
        starts[found[1]].add(found[0])
    firsts = tuple(min(each) for each in starts.values() if len(each) > 1)
    return [key for key in sorted(objects) if key.startswith(firsts)]


@side_event
async def lose_one_copy_of_each(site):
    """Earlier records keep only their WAL files, and later ones only their segments."""
    cluster, objects = site.cluster, site.cluster.bucket.objects
    await site.operations_done()
    cluster.kill(*cluster.names)
    lives = [each for each in site.lives if each.history[:2] == ["in_wal_files", "tier_more"]]
    names = tuple(f"{each.name}-" for each in lives)
    for key in _first_segments(objects):
        if key.startswith(names):
            del objects[key]
    records = (record for life in lives for record in life.log.records)
    tiered = {each.token for each in records if site.places.segments(each.token)}
    held = {key: tokens_in(objects[key][0]) for key in sorted(objects) if key.startswith("wal/")}
    lost = [key for key, tokens in held.items() if tokens and tokens <= tiered]
    assert lost, "every WAL file has a record that needs it"
    for key in lost:
        world.note(f"{key} is lost")
        del objects[key]
    await events.rebuild(site, cluster.empty_database)


@side_event
async def heal_late_segments(site):
    """The first of each partition's several segments arrives only once brokers have started."""
    cluster, objects = site.cluster, site.cluster.bucket.objects
    await site.operations_done()
    cluster.kill(*cluster.names)
    late = {key: objects.pop(key) for key in _first_segments(objects)}
    world.note(f"these are late: {sorted(late)}")
    await events.rebuild(site, cluster.empty_database)
    objects.update(late)
    await site.insist("metadata", "rebuild", "--apply", patience_s=120)
    for name in dict.fromkeys(key.partition("-")[0] for key in late):
        await site.aquifer("scrub", name, "--heal")


@side_event
async def lose_rounds(site):
    """Mirror objects are lost for good with the database.

    Later batches of the same producers tell where theirs belong.
    """
    keys = await _repeat(site, Life.write)
    site.cluster.kill(*site.cluster.names)
    for key in keys:
        world.note(f"{key} is lost")
        del site.cluster.bucket.objects[key]
    await events.rebuild(site, site.cluster.empty_database)


_EVENTS = ["lose_rounds", "lose_one_copy_of_each", "heal_late_segments"]
for _kind, _pattern in _KINDS.items():
    for _state in ("late", "corrupt"):
        _EVENTS.append(_name := f"rebuild_with_{_state}_{_kind}")
        side_event(partial(_rebuild_early, pattern=_pattern, is_corrupt=_state == "corrupt"), _name)


def plans(chance):
    scripts = [(state, "tier_more") for state in (*["in_wal_files"] * 4, "tiered")]
    scripts += [(state, "delete_records") for state in ("in_many_wal_files", "rolled")]
    scripts += [("in_transaction", "end_transaction"), ("in_transaction", None)]
    scripts += [(state, None) for state in (*_COORDINATED, "leader_based", "deleted_in_wal_files")]
    for name in _EVENTS:
        # Where only segments are damaged, their WAL files are gone by then.
        waits = _AGEING if "segment" in name and "mirror" not in name else ()
        yield Plan(
            layout=chance.choice(["disks", "sharded"]),
            scripts=[(*script, *[None] * len(waits), "produce") for script in scripts],
            events=[(), *waits, (name,)],
        )
