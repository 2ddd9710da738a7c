"""Deletions that are undone from the trash."""

import asyncio
from dataclasses import replace

from fixtures.polling import eventually
from history.cluster import RECOVERY_S
from history.operations.lives.bucket import segments_in
from history.operations.lives.table import Claim
from history.operations.lives.topic import Topic

_ATTEMPTS = 5


async def delete_and_restore(topic, rng):
    """A step. If a disaster cuts it short, the operator restores the topic after the rebuild."""
    topic.was_deleted = True
    topic.lose_spare_copies()
    await eventually(lambda: topic.site.cluster.metadata.delete_topics([topic.name]), RECOVERY_S, 1)
    await asyncio.sleep(rng.uniform(0, 5))
    await restore_topic(topic)


async def restore_topic(topic):
    """Returns once the topic exists, or the command has failed a few times."""
    for attempt in range(_ATTEMPTS):
        await topic.site.describe()
        if topic.info:
            return
        await asyncio.sleep(attempt)
        outcome = await topic.site.cluster.aquifer("trash", "restore", topic.name)
        topic.note(f"trash restore exits with {outcome.code} {outcome.err[-400:]}")
    await topic.site.describe()


async def note_restorable(topic):
    """Call it between excusing records and deleting them. A merge may drop those of a segment that also has others."""
    if topic.site.has_trash and topic.is_tiered:
        segments = await _segments(topic)
        deleted = {e.token for table in topic.tables for e in table.where(lambda e: e.is_deleted)}
        topic.restorable = topic.restorable.union(*(each.tokens for each in segments)).difference(
            *(each.tokens for each in segments if each.tokens - deleted)
        )


async def restore_segments(topic):
    """Makes a new topic of what retention and DeleteRecords have removed. It must have those records, at their offsets."""
    site = topic.site
    wanted = topic.restorable.difference(*(each.tokens for each in await _segments(topic)))
    if not wanted or topic.is_harmed or topic.has_stale_segments or topic.violations:
        return
    if any(each.was_compacted for each in topic.tables):
        wanted = set()
    site.done[restore_segments.__name__] += 1
    topic.restorable = set()
    copy = Topic(site, f"restored-{next(site.tokens)}", len(topic.tables), {})
    outcome = await site.cluster.aquifer("trash", "restore", topic.name, "--as", copy.name)
    topic.note(
        f"restored as {copy.name}: exits with {outcome.code} {' '.join(outcome.out.split())} {outcome.err}"
    )
    await site.describe()
    if not copy.info:
        topic.report({"segments not restored": [outcome.err]} if wanted else {})
        return
    for number, table in enumerate(topic.tables):
        expected = copy.tables[number]
        for each in table.where():
            expected.entries[each.token] = replace(each, is_deleted=each.token not in wanted)
        expected.lost_markers = table.lost_markers
        if not expected.where(lambda each: each.claim is Claim.KEPT and each.token in wanted):
            continue
        reading = await copy.read(number)
        found = (
            {"unreadable": [reading]} if isinstance(reading, str) else expected.violations(reading)
        )
        found.pop("end fell", None)
        topic.report(
            {f"restored segments: {kind}": each for kind, each in found.items()}, f" in {number}"
        )
    await site.cluster.metadata.delete_topics([copy.name])


async def _segments(topic):
    return segments_in(await asyncio.to_thread(topic.site.bucket.objects, f"{topic.name}-"))
