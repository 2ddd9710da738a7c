"""Copies the offsets of the source's groups."""

import re
from collections.abc import Collection, Mapping, Set
from functools import partial
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.probes import hides_groups
from aquifer_core.cluster_metadata.links import GROUPS, named
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.runtime.streams import closing
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.group_reading import (
    GroupOffset,
    GroupReading,
    OffsetKey,
    confirm_gone,
)
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source
from aquifer_manager.adapters.links.topic import TopicCopy
from aquifer_manager.domain.links.checklist import (
    Item,
    active_groups,
    committing_groups,
    left_out_groups,
    passing,
    unasked_groups,
)

QUIET_MS: Final = 6_000
"""Clients commit every 5 s by default, so a consumer that is still running shows within this time."""

_OFFSETS_PER_REQUEST: Final = 500
"""Fits a message even with the longest group ids and metadata that Kafka allows by default."""
_OTHER_GROUPS: Final = 1_000
"""How many of the groups without an offset in a linked topic are read each time, in turns."""
_LISTING_S: Final = 120.0
_STREAMS_METADATA: Final = re.compile(r"A[Qfgv][A-Za-z0-9+/]{10,}=*")
"""Kafka Streams commits a version and a time beside each offset, in Base64. The version is 1 or 2,
and an unknown time is -1.
"""


class GroupOffsets:
    """Follows the offsets of the source's groups. `read` goes before a look at the logs, and `store` after it.

    Attributes:
        count: The number of groups and offsets in the last reading.
        matches_none: The source has groups, and the link's pattern matches none of them.
        listed: The ids of all groups.
        topics: The topics of each group that the link copies, if one of them is linked.
        workers: The groups of Kafka Connect that have members.
        streams: Those of these groups that are Streams applications.
    """

    def __init__(self, context: LinkContext) -> None:
        self._moved_ms: dict[tuple[str, str], int] = {}
        self.count, self.matches_none = 0, False
        self.listed: Set[str] = set()
        self.topics: dict[str, set[str]] = {}
        self.streams: set[str] = set()
        self.workers: set[str] = set()
        self._context = context
        self._others: set[str] = set()
        self._denied: set[str] = set()
        self._may_be_denied = False
        self._turn = 0
        self._read_for = context.patterns
        self._read: dict[OffsetKey, GroupOffset] = {}
        self._stored: dict[OffsetKey, GroupOffset] | None = None
        self._unsettled: dict[str, str] = {}
        self._unstored: dict[str, str] = {}
        self._left_out: set[tuple[str, str]] = set()
        self._with_members: set[tuple[str, str]] = set()
        self._unasked: set[str] = set()
        self._gone: dict[OffsetKey, GroupOffset] = {}
        self._types: dict[str, str] = {}
        self._read_ms = 0
        self._active: set[str] = set()
        self._advanced: set[str] = set()

    def missing_rights(self) -> list[str]:
        """The offsets that the link's user may not read, with the remedy."""
        if GROUPS in self._context.link.skipped:
            return []
        remedy = "choose groups with --groups, or use --skip groups"
        missing = [
            f"{what}; grant the link's user Describe on them, {remedy}"
            for what in named("the offsets of groups that it may not describe", self._denied)
        ]
        if self._may_be_denied:
            what = "the offsets of groups that the source may hide from it"
            missing.append(f"{what}; grant the link's user Describe on all groups, {remedy}")
        return missing

    def notes(self) -> list[str]:
        """What is not copied."""
        return [
            *named("offsets of groups that have members here", self._active),
            *named("offsets of groups that are further here than at the source", self._advanced),
        ]

    def types(self, topics: Collection[str]) -> dict[str, str]:
        """The types of the groups that move with some topics, by their ids."""
        moving = (group for group, used in self.topics.items() if not used.isdisjoint(topics))
        return {group: self._types[group] for group in moving}

    def items(self, topics: Mapping[str, TopicCopy]) -> list[Item]:
        """The open items of the checklist for some topics, which are given by name."""
        if GROUPS in self._context.link.skipped:
            return []
        left_out, active, moved = (
            {group for group, topic in pairs if topic in topics}
            for pairs in (self._left_out, self._with_members, self._moved_ms)
        )
        # A consumer that assigns its partitions itself has no membership to wait for.
        late = {
            group
            for (group, topic, number), value in self._read.items()
            if (copy := topics.get(topic))
            and copy.written_ms > self._read_ms - QUIET_MS
            and value.offset < copy.end_of(number)
            and not value.is_share
        }
        return [
            *left_out_groups(self._context.run.name, left_out),
            *unasked_groups(self._unasked),
            *active_groups(active),
            *committing_groups(moved - active),
            *map(
                passing,
                named("these groups may still commit the last records", late - moved - active),
            ),
        ]

    def unsettled(self, topic: str) -> str:
        """Says why a group's offset in a topic could not be read or stored, as when a transaction
        is about to change it; usually empty.
        """
        return self._unsettled.get(topic) or self._unstored.get(topic, "")

    async def read(
        self,
        source: Source,
        copies: Mapping[str, TopicCopy],
        *,
        promoting: Mapping[str, int],
        everything: bool,
    ) -> None:
        """Reads the offsets in the topics that are being copied, which are given by name.

        The last reading gets the numbers of partitions of the topics that it is `promoting`. Others
        leave out some groups that had no offset. With `everything`, it asks which offsets are
        stored here.
        """
        patterns, copying = (
            self._context.patterns,
            {name: copy.topic_id for name, copy in copies.items()},
        )
        turns = len(self._others) // _OTHER_GROUPS + 1
        self._turn += 1
        resting = {name for name in self._others if (hash(name) + self._turn) % turns}
        if promoting or patterns is not self._read_for:
            resting = set()
        found, at_ms = (
            GroupReading(source, copying, patterns.has_group),
            self._context.clock.now_ms(),
        )
        self._may_be_denied = await hides_groups(
            partial(source.ask, None), self._context.link.groups
        )
        # Only an open transaction can hide an offset.
        doubtful = promoting if promoting and await source.may_have_transaction() else {}
        await gather_all(
            found.add(address, resting, doubtful) for address in source.brokers.values()
        )
        listed, offsets, unsettled = set(found.types), found.offsets, found.unsettled
        wanted = {name for name in listed if patterns.has_group(name)}
        read = {key: value for key, value in offsets.items() if key[0] in wanted}
        # Kafka stores a share group's start offset late. The end that was seen earlier saves a second delivery.
        for key in found.finished & read.keys():
            read[key] = read[key]._replace(
                offset=max(read[key].offset, copies[key[1]].end_of(key[2]))
            )
        known = await self._copied(copying) if everything or self._stored is None else self._stored
        missing = {
            key: value._replace(offset=-1)
            for key, value in (known | self._gone).items()
            if key not in read
            and key[1] in copying
            and key[1] not in unsettled
            and patterns.has_group(key[0])
        }
        for is_share in (False, True):
            keys = [key for key, value in missing.items() if value.is_share == is_share]
            await confirm_gone(source, keys, is_share=is_share)
        self._gone, self._unasked = missing, found.unasked
        self._note_moves(read, at_ms)
        self._read, self._unsettled, self._read_ms = read, unsettled, at_ms
        self.listed, self._types, self.workers = listed, found.types, found.workers
        self.topics = {
            name: used
            for name, used in found.used.items()
            if name in wanted and not used.isdisjoint(copying)
        }
        self.streams = {name for name in self.topics if found.types[name] == "streams"} | {
            key[0] for key, value in read.items() if _STREAMS_METADATA.fullmatch(value.metadata)
        }
        self._left_out = {key[:2] for key in offsets if key[0] not in wanted}
        self._with_members = found.assigned | {
            key[:2] for key in read if key[0] in found.with_members
        }
        self.matches_none = bool(listed) and not wanted
        # A group whose only offsets are unsettled is read again too.
        self._others = (resting if unsettled else listed) & listed - {
            key[0] for key in offsets
        } - self.topics.keys() - found.workers
        self._denied = (found.denied | (self._denied & resting)) & wanted
        self._read_for, self.count = patterns, found.size

    async def store(
        self, copying: Mapping[str, str], doubtful: Collection[str], *, everything: bool
    ) -> None:
        """Stores the offsets that have changed, or `everything`, and removes those that are gone.

        The topics are given as ids by name.

        The offsets of `doubtful` topics may be of another history, and wait.
        """
        stored = self._stored
        wanted = [
            pb.CopiedOffset(group_id=group, topic_id=topic_id, partition=number, **value._asdict())
            for (group, topic, number), value in (self._read | self._gone).items()
            if (topic_id := copying.get(topic))
            and (
                everything
                or stored is None
                or stored.get((group, topic, number)) != value
                or group in self._active
            )
        ]
        active: set[str] = set()
        waiting: dict[str, str] = {}
        advanced = set() if everything else self._advanced - {row.group_id for row in wanted}
        for start in range(0, len(wanted), _OFFSETS_PER_REQUEST):
            response = await self._context.service.copy_group_offsets(
                run=self._context.run, offsets=wanted[start : start + _OFFSETS_PER_REQUEST]
            )
            active.update(response.active_groups)
            advanced.update(response.advanced_groups)
            waiting.update(response.waiting_groups)
        # An offset that could not be read this time has not changed.
        kept = {key: value for key, value in (stored or {}).items() if key[1] in self._unsettled}
        self._stored = {
            key: value for key, value in (kept | self._read).items() if key[1] not in doubtful
        }
        self._active, self._advanced = active, advanced
        self._gone = {
            key: value
            for key, value in self._gone.items()
            if key[0] in active or key[1] in doubtful
        }
        self._unstored = {
            name: f"{name}: its group offsets are not copied until the source is known to have the same records"
            for name in doubtful
        } | {
            name: (
                f"{name}: group {shortened(waiting[topic_id])!r} has members here, so it cannot "
                "take its offsets from the source; stop them"
            )
            for name, topic_id in copying.items()
            if topic_id in waiting
        }

    def _note_moves(self, read: Mapping[OffsetKey, GroupOffset], at_ms: int) -> None:
        """Remembers recent commits, which are all that shows a consumer that assigns its partitions itself."""
        moved = {
            key[:2]: at_ms
            for key, value in read.items()
            if self._read.get(key, value) != value and not value.is_share
        }
        self._moved_ms = {
            pair: ms for pair, ms in (self._moved_ms | moved).items() if at_ms - ms < QUIET_MS
        }

    async def _copied(self, copying: Mapping[str, str]) -> dict[OffsetKey, GroupOffset]:
        names = {topic_id: name for name, topic_id in copying.items()}
        request = pb.ListCopiedOffsetsRequest(name=self._context.run.name, with_shares=True)
        async with closing(
            self._context.service.list_copied_offsets.within(_LISTING_S).send(request)
        ) as pages:
            return {
                (row.group_id, names[row.topic_id], row.partition): GroupOffset(
                    row.offset, -1, "", row.is_share
                )
                async for page in pages
                for row in page.offsets
                if row.topic_id in names
            }
