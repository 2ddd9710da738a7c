"""Copies the committed offsets of the groups in a link's source cluster to this cluster.

An `OffsetKey` is a tuple of group, topic and partition. A group is *wanted* if the link's pattern
of groups matches it. A topic is *unsettled* while an offset in it cannot be read, as when a
transaction is about to change that offset.
"""

import re
from collections.abc import Callable, Collection, Mapping, Set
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
        # (group, topic) -> when a commit was last noticed at the source, if within `QUIET_MS`.
        self._last_commit_ms: dict[tuple[str, str], int] = {}
        self.count, self.matches_none = 0, False
        self.listed: Set[str] = set()
        self.topics: dict[str, set[str]] = {}
        self.streams: set[str] = set()
        self.workers: set[str] = set()
        self._context = context
        # The groups that use no linked topic. They are read in turns.
        self._others: set[str] = set()
        self._denied: set[str] = set()  # The wanted groups that the link's user may not describe.
        self._may_be_denied = False  # Whether the source may omit wanted groups from its listing.
        self._turn = 0  # Counts the readings.
        self._read_for = context.patterns  # The link's patterns at the last reading.
        # The wanted groups' offsets as last read from the source, and as last stored here.
        self._read: dict[OffsetKey, GroupOffset] = {}
        self._stored: dict[OffsetKey, GroupOffset] | None = None
        # By topic: why an offset in it could not be read, and why one could not be stored.
        self._unsettled: dict[str, str] = {}
        self._why_not_stored: dict[str, str] = {}
        # Pairs of group and topic: those of unwanted groups, and those of groups with members.
        self._left_out: set[tuple[str, str]] = set()
        self._with_members: set[tuple[str, str]] = set()
        # The groups that the last reading did not check for offsets in open transactions.
        self._unasked: set[str] = set()
        # The stored offsets that the source has removed. Their value is -1, which deletes them.
        self._gone: dict[OffsetKey, GroupOffset] = {}
        self._types: dict[str, str] = {}  # Group -> its type, such as "classic" or "share".
        self._read_ms = 0
        # The groups that have members in this cluster, and those that have higher offsets here.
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
        left_out = {group for group, topic in self._left_out if topic in topics}
        active = {group for group, topic in self._with_members if topic in topics}
        committing = {group for group, topic in self._last_commit_ms if topic in topics}
        may_commit = self._behind_recent_writes(topics) - committing - active
        waits = named("these groups may still commit the last records", may_commit)
        return [
            *left_out_groups(self._context.run.name, left_out),
            *unasked_groups(self._unasked),
            *active_groups(active),
            *committing_groups(committing - active),
            *map(passing, waits),  # A passing item needs no action, only time.
        ]

    def _behind_recent_writes(self, topics: Mapping[str, TopicCopy]) -> set[str]:
        """Returns the consumer groups that are behind in a topic written within `QUIET_MS`.

        Such a group may still be running even if it has no members, because a consumer that
        assigns its partitions itself is not a member.
        """
        groups: set[str] = set()
        for (group, topic, partition), value in self._read.items():
            copy = topics.get(topic)
            if not copy or value.is_share:
                continue
            is_recently_written = copy.written_ms > self._read_ms - QUIET_MS
            if is_recently_written and value.offset < copy.end_of(partition):
                groups.add(group)
        return groups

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
        """Reads the groups' offsets from the source, for the next `store`.

        It also finds the stored offsets that the source has removed, and updates the attributes.

        Args:
            copies: The linked topics, by name.
            promoting: In the last reading before a promotion, the partition counts of its topics by
                name. Such a reading covers every group. Otherwise it is empty, and the groups that
                use no linked topic are read in turns.
            everything: Ask the metadata service which offsets are stored here, instead of relying
                on memory.
        """
        patterns = self._context.patterns
        topic_ids = {name: copy.topic_id for name, copy in copies.items()}
        resting = self._advance_turn()  # The groups that this reading skips.
        if promoting or patterns is not self._read_for:
            resting = set()
        reading = GroupReading(source, topic_ids, patterns.has_group)
        at_ms = self._context.clock.now_ms()
        self._may_be_denied = await hides_groups(
            partial(source.ask, None), self._context.link.groups
        )
        # A promotion also asks for the offsets that an open transaction hides, if one may be open.
        may_hide_offsets = promoting if promoting and await source.may_have_transaction() else {}
        await gather_all(
            reading.add(address, resting, may_hide_offsets) for address in source.brokers.values()
        )
        wanted = {name for name in reading.types if patterns.has_group(name)}
        wanted_offsets = _offsets_to_copy(reading, wanted, copies)
        stored = (
            await self._list_stored_offsets(topic_ids)
            if everything or self._stored is None
            else self._stored
        )
        settled_topics = topic_ids.keys() - reading.unsettled.keys()
        self._gone = await _removed_offsets(
            source, stored | self._gone, wanted_offsets, settled_topics, patterns.has_group
        )
        self._note_commits(wanted_offsets, at_ms)
        self._read, self._unsettled, self._read_ms = wanted_offsets, reading.unsettled, at_ms
        self._classify_groups(reading, wanted, topic_ids, resting)
        self._read_for, self.count = patterns, reading.size

    def _advance_turn(self) -> set[str]:
        """Begins the next turn, and returns the groups without a linked topic that it skips.

        Those groups are divided into turns by the hash of their ids, and each reading covers one.
        """
        turns = len(self._others) // _UNRELATED_GROUPS_PER_READING + 1
        self._turn += 1
        return {name for name in self._others if (hash(name) + self._turn) % turns != 0}

    def _classify_groups(
        self, reading: GroupReading, wanted: set[str], linked: Collection[str], resting: set[str]
    ) -> None:
        """Updates the sets of groups from a finished reading, whose offsets are already in `_read`.

        `linked` has the names of the linked topics, and `resting` the groups that were skipped.
        """
        listed = set(reading.types)
        self.listed, self._types = listed, reading.types
        self.workers, self._unasked = reading.workers, reading.unasked
        self.topics = {
            name: used
            for name, used in reading.used.items()
            if name in wanted and not used.isdisjoint(linked)
        }
        # A Streams application shows in its group's type, or in the metadata of its offsets.
        self.streams = {name for name in self.topics if reading.types[name] == "streams"}
        for (group, _, _), value in self._read.items():
            if _STREAMS_METADATA.fullmatch(value.metadata):
                self.streams.add(group)
        self._left_out = {
            (group, topic) for group, topic, _ in reading.offsets if group not in wanted
        }
        self._with_members = reading.assigned | {
            (group, topic) for group, topic, _ in self._read if group in reading.with_members
        }
        self.matches_none = bool(listed) and not wanted
        with_offsets = {group for group, _, _ in reading.offsets}
        self._others = listed - with_offsets - self.topics.keys() - reading.workers
        if reading.unsettled:
            # A group that was read may seem to use no linked topic only because its offsets are
            # unsettled, so the next reading must not skip it.
            self._others &= resting
        # A skipped group that was denied before still counts as denied.
        self._denied = (reading.denied | (self._denied & resting)) & wanted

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

        def must_send(key: OffsetKey, value: GroupOffset) -> bool:
            if everything or stored is None:
                return True
            group, _, _ = key
            # A group with members here did not take its offsets, so they are offered again.
            return stored.get(key) != value or group in self._active_here

        to_store = [
            pb.CopiedOffset(
                group_id=group, topic_id=topic_id, partition=partition, **value._asdict()
            )
            for (group, topic, partition), value in (self._read | self._gone).items()
            if (topic_id := copying.get(topic)) and must_send((group, topic, partition), value)
        ]
        active: set[str] = set()  # The groups that have members here.
        waiting: dict[str, str] = {}  # Topic id -> a group whose members here block its offset.
        # The groups that have higher offsets here. One that is not sent again stays in the set.
        advanced = set() if everything else self._ahead_here - {row.group_id for row in to_store}
        for start in range(0, len(to_store), _OFFSETS_PER_REQUEST):
            response = await self._context.service.copy_group_offsets(
                run=self._context.run, offsets=to_store[start : start + _OFFSETS_PER_REQUEST]
            )
            active.update(response.active_groups)
            advanced.update(response.advanced_groups)
            waiting.update(response.waiting_groups)
        self._active_here, self._ahead_here = active, advanced
        self._note_stored(stored or {}, doubtful)
        self._why_not_stored = _reasons_not_stored(copying, doubtful, waiting)

    def _note_stored(
        self, stored_before: Mapping[OffsetKey, GroupOffset], doubtful: Collection[str]
    ) -> None:
        """Updates `_stored` and `_gone` after `store`, which has held back the `doubtful` topics."""
        # An offset that could not be read this time keeps its stored value.
        unread = {
            (group, topic, partition): value
            for (group, topic, partition), value in stored_before.items()
            if topic in self._unsettled
        }
        self._stored = {
            (group, topic, partition): value
            for (group, topic, partition), value in (unread | self._read).items()
            if topic not in doubtful
        }
        # A removal is still to be done if its group has members here, or its topic was held back.
        self._gone = {
            (group, topic, partition): value
            for (group, topic, partition), value in self._gone.items()
            if group in self._active_here or topic in doubtful
        }

    def _note_commits(self, offsets: Mapping[OffsetKey, GroupOffset], at_ms: int) -> None:
        """Records which groups have committed in which topics within the last `QUIET_MS`.

        A commit is an offset that differs from the previous reading's. It is the only sign of a
        consumer that assigns its partitions itself.
        """
        committed: dict[tuple[str, str], int] = {}
        for key, value in offsets.items():
            has_changed = key in self._read and self._read[key] != value
            if has_changed and not value.is_share:
                group, topic, _ = key
                committed[group, topic] = at_ms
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
                    row.offset, leader_epoch=-1, metadata="", is_share=row.is_share
                )
                async for page in pages
                for row in page.offsets
                if row.topic_id in names
            }


def _offsets_to_copy(
    reading: GroupReading, wanted: Collection[str], copies: Mapping[str, TopicCopy]
) -> dict[OffsetKey, GroupOffset]:
    """Returns a reading's offsets of the `wanted` groups. `copies` has the linked topics by name."""
    offsets = {
        (group, topic, partition): value
        for (group, topic, partition), value in reading.offsets.items()
        if group in wanted
    }
    # Kafka stores a share group's start offset late. If the group has finished a partition, it has
    # passed the end that the link saw earlier. Using that end avoids delivering records twice.
    for key in reading.finished & offsets.keys():
        _, topic, partition = key
        seen_end = copies[topic].end_of(partition)
        offsets[key] = offsets[key]._replace(offset=max(offsets[key].offset, seen_end))
    return offsets


async def _removed_offsets(
    source: Source,
    stored: Mapping[OffsetKey, GroupOffset],
    at_source: Collection[OffsetKey],
    settled_topics: Collection[str],
    is_wanted: Callable[[str], bool],
) -> dict[OffsetKey, GroupOffset]:
    """Returns the `stored` offsets that the source has removed, each as -1, which deletes it here.

    Only wanted groups and `settled_topics` count, because other offsets may be absent from
    `at_source` without being removed. The groups' coordinators must confirm each removal.
    """
    missing: dict[OffsetKey, GroupOffset] = {}
    for key, value in stored.items():
        group, topic, _ = key
        if key in at_source or topic not in settled_topics:
            continue
        if is_wanted(group):
            missing[key] = value._replace(offset=-1)
    for is_share in (False, True):
        keys = [key for key, value in missing.items() if value.is_share == is_share]
        await confirm_gone(source, keys, is_share=is_share)
    return missing


def _reasons_not_stored(
    copying: Mapping[str, str], doubtful: Collection[str], waiting: Mapping[str, str]
) -> dict[str, str]:
    """Returns, by topic name, why some group offsets in the topic were not stored.

    `copying` maps topic names to ids. `waiting` maps a topic id to a group with members here.
    """
    reasons = {
        name: f"{name}: its group offsets are not copied until the source is known to have the same records"
        for name in doubtful
    }
    for name, topic_id in copying.items():
        if topic_id in waiting:
            reasons[name] = (
                f"{name}: group {shortened(waiting[topic_id])!r} has members here, so it cannot "
                "take its offsets from the source; stop them"
            )
    return reasons
