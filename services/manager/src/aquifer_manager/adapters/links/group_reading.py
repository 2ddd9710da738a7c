"""Reads the committed offsets and the members of the groups in a link's source cluster.

A group is *wanted* if the link's pattern of groups matches it. As in Kafka's responses, an offset
of -1 means that the group has committed none.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final, NamedTuple

from aquifer_client.kafka.brokers import Address
from aquifer_client.kafka.probes import is_denied
from aquifer_core.errors import UnavailableError
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.members import assigned_topics, type_of
from aquifer_manager.adapters.links.source import Source, refusal

_GROUPS_PER_REQUEST: Final = 100
_UNSTARTED: Final = -2
"""The `CopiedOffset.offset` of a share group that has yet to choose its start in a partition."""
_WITHOUT_MEMBERS: Final = ("empty", "dead")
_FIRST_OFFSETS_PER_REQUEST: Final = 10_000
_FIRST_OFFSET_REQUESTS: Final = 10
"""Bounds the time for which a promotion asks each broker about offsets that do not exist yet."""

OffsetKey = tuple[str, str, int]
"""Group, topic and partition."""


class GroupOffset(NamedTuple):
    """What a group has committed for a partition, or the offset below which a share group has finished it."""

    offset: int
    leader_epoch: int
    metadata: str
    is_share: bool = False


class GroupReading:
    """The result of asking each broker of the source once about the groups that it coordinates.

    Attributes:
        offsets: The committed offsets in `topics`, the topics that the link copies.
        denied: The groups that the link's user may not describe.
        with_members: The groups that have members.
        workers: The groups of Kafka Connect that have members.
        finished: The partitions in which a share group has no open record.
        unsettled: By topic, why a wanted group's offset in that topic could not be read.
        types: The type of each listed group.
        assigned: Pairs of a wanted group and a topic that its members read.
        used: The topics in which each group has an offset or a member, whether or not they are linked.
        unasked: Groups that lack more offsets than the reading has asked for.
        size: The number of groups and offsets in the responses.
    """

    def __init__(
        self, source: Source, topics: Collection[str], is_wanted: Callable[[str], bool]
    ) -> None:
        self.types: Final[dict[str, str]] = {}
        self.used: Final[defaultdict[str, set[str]]] = defaultdict(set)
        self.denied: Final[set[str]] = set()
        self.with_members: Final[set[str]] = set()
        self.assigned: Final[set[tuple[str, str]]] = set()
        self.offsets: Final[dict[OffsetKey, GroupOffset]] = {}
        self.workers: Final[set[str]] = set()
        self.finished: Final[set[OffsetKey]] = set()
        self.unsettled: Final[dict[str, str]] = {}
        self.unasked: Final[set[str]] = set()
        self.size = 0
        self._source = source
        self._topics = topics
        self._is_wanted = is_wanted

    async def add(
        self, address: Address, resting: Collection[str], promoting: Mapping[str, int]
    ) -> None:
        """Reads the groups that the broker at `address` coordinates, and adds them to the result.

        Args:
            resting: The groups that are only listed this time; their offsets and members are not
                read.
            promoting: Topic name -> partition count, for topics that are about to be promoted. An
                open transaction may hide a group's first offset, so those topics get an extra check.
        """
        source = self._source
        listing = await source.ask(address, "list_groups")
        if listing.error_code:
            raise refusal("ListGroups", listing.error_code)
        self.types.update((row.group_id, type_of(row)) for row in listing.groups)
        rows = [row for row in listing.groups if row.group_id not in resting]
        for is_share in (False, True):
            names = [row.group_id for row in rows if (type_of(row) == "share") == is_share]
            self._take(await _fetch_offsets(source, address, names, is_share=is_share))
        active = [row for row in rows if row.group_state.lower() not in _WITHOUT_MEMBERS]
        self.with_members.update(row.group_id for row in active)
        self.workers.update(row.group_id for row in active if row.protocol_type == "connect")
        wanted = [row for row in active if self._is_wanted(row.group_id)]
        group_topics = await assigned_topics(source, address, wanted)
        for name, topic in group_topics:
            self.used[name].add(topic)
            if topic in self._topics:
                self.assigned.add((name, topic))
        consumers = {
            row.group_id for row in rows if row.protocol_type in ("", "consumer", "streams")
        }
        # A group whose members read only topics outside the promotion needs no extra check.
        reading_any = {name for name, _ in group_topics}
        reading_promoted = {name for name, topic in group_topics if topic in promoting}
        reading_only_others = reading_any - reading_promoted
        await self._ask_for_first_offsets(address, consumers - reading_only_others, promoting)
        await source.confirm(address)  # Raises if the address leads to another cluster.

    def _take(self, groups: Sequence[Any]) -> None:
        """Adds the groups of an OffsetFetch or DescribeShareGroupOffsets response to the result."""
        for group in groups:
            name = group.group_id
            self.size += 1
            for topic, row, offset in _rows(group):
                self.size += 1
                if row.error_code or offset.offset != -1:
                    self.used[name].add(topic)
                if getattr(row, "lag", -1) == 0:  # Only the rows of share groups have a lag.
                    self.finished.add((name, topic, row.partition_index))
            if is_denied(group):
                self.denied.add(name)
            else:
                # The errors of a group that the link does not copy are discarded.
                unsettled = self.unsettled if self._is_wanted(name) else {}
                _collect_offsets(group, self._topics, self.offsets, unsettled)

    async def _ask_for_first_offsets(
        self, address: Address, group_ids: Collection[str], promoting: Mapping[str, int]
    ) -> None:
        """Asks explicitly about each partition of `promoting` in which a group has no offset.

        An open transaction may be about to commit a group's first offset in a partition. Kafka
        reveals that only if the request names the partition. The number of requests is limited, and
        the groups that were not reached are added to `unasked`.
        """
        if not promoting:
            return
        # The likeliest groups are asked first: those that use no topic yet, then those with an
        # offset in a topic of the promotion, and last those that use only other topics.
        using_promoted = {group for group, topic, _ in self.offsets if topic in promoting}
        using_other_topics = self.used.keys() - using_promoted
        ordered_groups = sorted(
            (name for name in group_ids if self._is_wanted(name) and name not in self.denied),
            key=lambda name: (name in using_other_topics, name in self.used, name),
        )
        missing = self._missing_keys(ordered_groups, promoting)  # Each request consumes a part.
        for _ in range(_FIRST_OFFSET_REQUESTS):
            if groups := _by_group(islice(missing, _FIRST_OFFSETS_PER_REQUEST)):
                response = await self._source.ask(
                    address, "offset_fetch", groups=groups, require_stable=True
                )
                self._take(response.groups)
        if first_unasked := next(missing, None):
            group, _, _ = first_unasked
            self.unasked.update(ordered_groups[ordered_groups.index(group) :])

    def _missing_keys(self, names: Sequence[str], counts: Mapping[str, int]) -> Iterator[OffsetKey]:
        for name in names:
            for topic, count in counts.items():
                keys = ((name, topic, number) for number in range(count))
                yield from (key for key in keys if key not in self.offsets)


def _by_group(keys: Iterable[OffsetKey]) -> list[dict[str, Any]]:
    """Nests (group, topic, partition) keys into the `groups` field of an OffsetFetch request.

    The keys of one group must be adjacent, and so must those of one topic within the group.
    """
    groups: list[dict[str, Any]] = []
    for name, of_group in groupby(keys, itemgetter(0)):
        topics = [
            {"name": topic, "partition_indexes": tuple(number for _, _, number in of_topic)}
            for topic, of_topic in groupby(of_group, itemgetter(1))
        ]
        groups.append({"group_id": name, "topics": topics})
    return groups


async def _fetch_offsets(
    source: Source, address: Address, names: Sequence[str], *, is_share: bool
) -> list[Any]:
    """Asks a broker for all offsets of the named groups, and returns the responses' groups."""
    found = []
    for start in range(0, len(names), _GROUPS_PER_REQUEST):
        groups = [
            {"group_id": name, "topics": None}
            for name in names[start : start + _GROUPS_PER_REQUEST]
        ]
        if is_share:
            response = await source.ask(address, "describe_share_group_offsets", groups=groups)
        else:
            response = await source.ask(address, "offset_fetch", groups=groups, require_stable=True)
        found += response.groups
    return found


def _rows(group: Any) -> Iterator[tuple[str, Any, GroupOffset]]:
    """Yields the topic, the response's row and the offset for each partition of a group.

    `group` is from a response to OffsetFetch or, for a share group, to DescribeShareGroupOffsets.
    """
    for topic in group.topics:
        for row in topic.partitions:
            is_share_response = hasattr(topic, "topic_name")
            if is_share_response:
                # A negative offset means that the share group has yet to choose its start here.
                start = row.start_offset if row.start_offset >= 0 else _UNSTARTED
                share_offset = GroupOffset(start, leader_epoch=-1, metadata="", is_share=True)
                yield topic.topic_name, row, share_offset
            else:
                offset, epoch = max(-1, row.committed_offset), row.committed_leader_epoch
                yield topic.name, row, GroupOffset(offset, epoch, row.metadata or "")


async def confirm_gone(source: Source, missing: Collection[OffsetKey], *, is_share: bool) -> None:
    """Confirms with the groups' coordinators that the `missing` offsets are gone.

    ListGroups is no proof, because it omits the groups of a broker that is down. So each broker is
    asked for the groups by name. Only a group's coordinator answers without an error, or says that
    the group does not exist.

    Raises:
        UnavailableError: No broker answers for one of the groups, or one has such an offset after all.
    """
    unconfirmed = sorted({name for name, _, _ in missing})
    topics = {topic for _, topic, _ in missing}
    offsets: dict[OffsetKey, GroupOffset] = {}
    unsettled: dict[str, str] = {}
    for address in source.brokers.values():
        answered = set()
        for group in await _fetch_offsets(source, address, unconfirmed, is_share=is_share):
            if not group.error_code or group.error_code.name == "group_id_not_found":
                _collect_offsets(group, topics, offsets, unsettled)
                answered.add(group.group_id)
            elif is_denied(group):
                raise refusal(_subject(group), group.error_code)
        if answered:
            await source.confirm(address)  # Raises if the address leads to another cluster.
        unconfirmed = [name for name in unconfirmed if name not in answered]
    if not unconfirmed:
        # Every group was answered for, but a missing offset may exist after all, or be unreadable.
        for key in missing:
            name, topic, _ = key
            if key in offsets or topic in unsettled:
                unconfirmed.append(name)
    if unconfirmed:
        raise UnavailableError(
            f"the source has not listed the offsets of group {shortened(unconfirmed[0])!r}"
        )


def _collect_offsets(
    group: Any,
    topics: Collection[str],
    offsets: dict[OffsetKey, GroupOffset],
    unsettled: dict[str, str],
) -> None:
    """Adds a group's committed offsets in `topics` to `offsets`.

    A partition's error goes to `unsettled`, by topic. An error of the whole group is raised, unless
    it says that the group does not exist.
    """
    if group.error_code and group.error_code.name != "group_id_not_found":
        raise refusal(_subject(group), group.error_code)
    for topic, row, offset in _rows(group):
        if topic in topics and row.error_code:
            unsettled[topic] = refusal(_subject(group), row.error_code).message
        elif topic in topics and offset.offset != -1:
            offsets[group.group_id, topic, row.partition_index] = offset


def _subject(group: Any) -> str:
    return f"OffsetFetch of group {shortened(group.group_id)!r}"
