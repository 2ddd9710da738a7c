"""Copies the committed offsets of the groups in a link's source cluster to this cluster.

An `OffsetKey` is a tuple of group, topic and partition. A group is *wanted* if the link's pattern
of groups matches it. A topic is *unsettled* while an offset in it cannot be read, as when a
transaction is about to change that offset.
"""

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
_UNRELATED_GROUPS_PER_READING: Final = 1_000
"""How many of the groups without an offset in a linked topic are read each time, in turns."""
_LISTING_S: Final = 120.0
_STREAMS_METADATA: Final = re.compile(r"A[Qfgv][A-Za-z0-9+/]{10,}=*")
"""Kafka Streams commits a version and a time beside each offset, in Base64. The version is 1 or 2,
and an unknown time is -1.
"""


class GroupOffsets:
    """Keeps the groups' offsets in this cluster in step with those of the source.

    The owner calls `read` before it reads the source's log offsets, and `store` afterwards.

    Attributes:
        count: The number of groups and offsets in the last reading.
        matches_none: The source has groups, and the link's pattern matches none of them.
        listed: The ids of all groups.
        topics: For each wanted group that uses a linked topic, all the topics that it uses.
        workers: The groups of Kafka Connect that have members.
        streams: The wanted groups that use a linked topic and are Streams applications.
    """

    def __init__(self, context: LinkContext) -> None:
        self._last_commit_ms: dict[tuple[str, str], int] = {}
        self.count, self.matches_none = 0, False
        self.listed: Set[str] = set()
        self.topics: dict[str, set[str]] = {}
        self.streams: set[str] = set()
        self.workers: set[str] = set()
        self._context = context
        # The groups that use no linked topic. They are read in turns.
        self._others: set[str] = set()
        self._denied: set[str] = set()
        self._may_be_denied = False
        self._turn = 0
        self._read_for = context.patterns
        # The wanted groups' offsets as last read from the source, and as last stored here.
        self._read: dict[OffsetKey, GroupOffset] = {}
        self._stored: dict[OffsetKey, GroupOffset] | None = None
        self._unsettled: dict[str, str] = {}
        self._why_not_stored: dict[str, str] = {}
        # Pairs of group and topic: those of unwanted groups, and those of groups with members.
        self._left_out: set[tuple[str, str]] = set()
        self._with_members: set[tuple[str, str]] = set()
        self._unasked: set[str] = set()
        # The stored offsets that the source has removed. Their value is -1, which deletes them.
        self._gone: dict[OffsetKey, GroupOffset] = {}
        self._types: dict[str, str] = {}
        self._read_ms = 0
        self._active_here: set[str] = set()
        self._ahead_here: set[str] = set()

    def missing_rights(self) -> list[str]:
        """Returns texts on the offsets that the link's user may not read, each with the remedy."""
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
            *named("offsets of groups that have members here", self._active_here),
            *named("offsets of groups that are further here than at the source", self._ahead_here),
        ]

    def types(self, topics: Collection[str]) -> dict[str, str]:
        """The types of the groups that move with some topics, by their ids."""
        moving = (group for group, used in self.topics.items() if not used.isdisjoint(topics))
        return {group: self._types[group] for group in moving}

    def items(self, topics: Mapping[str, TopicCopy]) -> list[Item]:
        """Returns the checklist items about groups that stand in the way of promoting `topics`.

        `topics` maps names to the linked topics. The items name the groups that the link leaves
        out, that it has not fully read, and that may still be consuming at the source.
        """
        if GROUPS in self._context.link.skipped:
            return []
        left_out, active, committing = (
            {group for group, topic in pairs if topic in topics}
            for pairs in (self._left_out, self._with_members, self._last_commit_ms)
        )
        # A consumer that assigns its partitions itself has no membership to wait for, so a group
        # that is behind a recently written topic may still be running.
        may_commit = {
            group
            for (group, topic, partition), value in self._read.items()
            if (copy := topics.get(topic))
            and copy.written_ms > self._read_ms - QUIET_MS
            and value.offset < copy.end_of(partition)
            and not value.is_share
        }
        return [
            *left_out_groups(self._context.run.name, left_out),
            *unasked_groups(self._unasked),
            *active_groups(active),
            *committing_groups(committing - active),
            *map(
                passing,
                named(
                    "these groups may still commit the last records",
                    may_commit - committing - active,
                ),
            ),
        ]

    def unsettled(self, topic: str) -> str:
        """Says why a group's offset in a topic could not be read or stored, as when a transaction
        is about to change it; usually empty.
        """
        return self._unsettled.get(topic) or self._why_not_stored.get(topic, "")

    async def read(
        self,
        source: Source,
        copies: Mapping[str, TopicCopy],
        *,
        promoting: Mapping[str, int],
        everything: bool,
    ) -> None:
        """Reads the source's group offsets in `copies`, the linked topics by name, for `store`.

        It also finds the stored offsets that the source has removed, and updates the attributes.

        Args:
            promoting: In the last reading before a promotion, the partition counts of its topics by
                name. Such a reading covers every group. Otherwise it is empty, and the groups that
                use no linked topic are read in turns.
            everything: Ask the metadata service which offsets are stored here, instead of relying
                on memory.
        """
        patterns, topic_ids = (
            self._context.patterns,
            {name: copy.topic_id for name, copy in copies.items()},
        )
        turns = len(self._others) // _UNRELATED_GROUPS_PER_READING + 1
        self._turn += 1
        resting = {name for name in self._others if (hash(name) + self._turn) % turns}
        if promoting or patterns is not self._read_for:
            resting = set()
        reading, at_ms = (
            GroupReading(source, topic_ids, patterns.has_group),
            self._context.clock.now_ms(),
        )
        self._may_be_denied = await hides_groups(
            partial(source.ask, None), self._context.link.groups
        )
        # Only an open transaction can hide an offset.
        may_hide_offsets = promoting if promoting and await source.may_have_transaction() else {}
        await gather_all(
            reading.add(address, resting, may_hide_offsets) for address in source.brokers.values()
        )
        listed, offsets, unsettled = set(reading.types), reading.offsets, reading.unsettled
        wanted = {name for name in listed if patterns.has_group(name)}
        wanted_offsets = {key: value for key, value in offsets.items() if key[0] in wanted}
        # Kafka stores a share group's start offset late. The end that was seen earlier saves a second delivery.
        for key in reading.finished & wanted_offsets.keys():
            wanted_offsets[key] = wanted_offsets[key]._replace(
                offset=max(wanted_offsets[key].offset, copies[key[1]].end_of(key[2]))
            )
        stored = (
            await self._list_stored_offsets(topic_ids)
            if everything or self._stored is None
            else self._stored
        )
        missing = {
            key: value._replace(offset=-1)
            for key, value in (stored | self._gone).items()
            if key not in wanted_offsets
            and key[1] in topic_ids
            and key[1] not in unsettled
            and patterns.has_group(key[0])
        }
        for is_share in (False, True):
            keys = [key for key, value in missing.items() if value.is_share == is_share]
            await confirm_gone(source, keys, is_share=is_share)
        self._gone, self._unasked = missing, reading.unasked
        self._note_commits(wanted_offsets, at_ms)
        self._read, self._unsettled, self._read_ms = wanted_offsets, unsettled, at_ms
        self.listed, self._types, self.workers = listed, reading.types, reading.workers
        self.topics = {
            name: used
            for name, used in reading.used.items()
            if name in wanted and not used.isdisjoint(topic_ids)
        }
        self.streams = {name for name in self.topics if reading.types[name] == "streams"} | {
            key[0]
            for key, value in wanted_offsets.items()
            if _STREAMS_METADATA.fullmatch(value.metadata)
        }
        self._left_out = {key[:2] for key in offsets if key[0] not in wanted}
        self._with_members = reading.assigned | {
            key[:2] for key in wanted_offsets if key[0] in reading.with_members
        }
        self.matches_none = bool(listed) and not wanted
        # A group whose only offsets are unsettled is read again too.
        self._others = (resting if unsettled else listed) & listed - {
            key[0] for key in offsets
        } - self.topics.keys() - reading.workers
        self._denied = (reading.denied | (self._denied & resting)) & wanted
        self._read_for, self.count = patterns, reading.size

    async def store(
        self, copying: Mapping[str, str], doubtful: Collection[str], *, everything: bool
    ) -> None:
        """Stores the changed offsets of the last `read` in this cluster, and removes those that are gone.

        Args:
            copying: The ids, by name, of the topics whose offsets are stored.
            doubtful: The topics whose source is not known to have the same records as the copy.
                Their offsets are held back.
            everything: Store unchanged offsets too.
        """
        stored = self._stored
        to_store = [
            pb.CopiedOffset(
                group_id=group, topic_id=topic_id, partition=partition, **value._asdict()
            )
            for (group, topic, partition), value in (self._read | self._gone).items()
            if (topic_id := copying.get(topic))
            and (
                everything
                or stored is None
                or stored.get((group, topic, partition)) != value
                or group in self._active_here
            )
        ]
        active: set[str] = set()
        waiting: dict[str, str] = {}
        advanced = set() if everything else self._ahead_here - {row.group_id for row in to_store}
        for start in range(0, len(to_store), _OFFSETS_PER_REQUEST):
            response = await self._context.service.copy_group_offsets(
                run=self._context.run, offsets=to_store[start : start + _OFFSETS_PER_REQUEST]
            )
            active.update(response.active_groups)
            advanced.update(response.advanced_groups)
            waiting.update(response.waiting_groups)
        # An offset that could not be read this time has not changed.
        kept = {key: value for key, value in (stored or {}).items() if key[1] in self._unsettled}
        self._stored = {
            key: value for key, value in (kept | self._read).items() if key[1] not in doubtful
        }
        self._active_here, self._ahead_here = active, advanced
        self._gone = {
            key: value
            for key, value in self._gone.items()
            if key[0] in active or key[1] in doubtful
        }
        self._why_not_stored = {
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

    def _note_commits(self, offsets: Mapping[OffsetKey, GroupOffset], at_ms: int) -> None:
        """Records which groups have committed in which topics within the last `QUIET_MS`.

        A commit is an offset that differs from the previous reading's. It is the only sign of a
        consumer that assigns its partitions itself.
        """
        committed = {
            key[:2]: at_ms
            for key, value in offsets.items()
            if self._read.get(key, value) != value and not value.is_share
        }
        self._last_commit_ms = {
            pair: ms
            for pair, ms in (self._last_commit_ms | committed).items()
            if at_ms - ms < QUIET_MS
        }

    async def _list_stored_offsets(
        self, topic_ids: Mapping[str, str]
    ) -> dict[OffsetKey, GroupOffset]:
        """Returns the offsets that the link has stored in this cluster, without epochs and metadata.

        `topic_ids` has the ids, by name, of the topics to include.
        """
        names = {topic_id: name for name, topic_id in topic_ids.items()}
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
