"""Reads the offsets and the members of the source's groups."""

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
"""See `CopiedOffset.offset`."""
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
    """What the coordinators have said about their groups and some topics.

    Attributes:
        workers: The groups of Kafka Connect that have members.
        finished: The partitions in which a share group has no open record.
        unsettled: Says why an offset in a topic could not be read.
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
        """Reads a broker's groups, except the `resting` ones. `promoting` has the numbers of partitions of topics."""
        source = self._source
        listing = await source.ask(address, "list_groups")
        if listing.error_code:
            raise refusal("ListGroups", listing.error_code)
        self.types.update((row.group_id, type_of(row)) for row in listing.groups)
        rows = [row for row in listing.groups if row.group_id not in resting]
        for is_share in (False, True):
            names = [row.group_id for row in rows if (type_of(row) == "share") == is_share]
            self._take(await _fetch(source, address, names, is_share=is_share))
        active = [row for row in rows if row.group_state.lower() not in _WITHOUT_MEMBERS]
        self.with_members.update(row.group_id for row in active)
        self.workers.update(row.group_id for row in active if row.protocol_type == "connect")
        wanted = [row for row in active if self._is_wanted(row.group_id)]
        pairs = await assigned_topics(source, address, wanted)
        self.assigned.update(pair for pair in pairs if pair[1] in self._topics)
        for name, topic in pairs:
            self.used[name].add(topic)
        consumers = {
            row.group_id for row in rows if row.protocol_type in ("", "consumer", "streams")
        }
        elsewhere = {pair[0] for pair in pairs} - {
            pair[0] for pair in pairs if pair[1] in promoting
        }
        await self._ask_for_first_offsets(address, consumers - elsewhere, promoting)
        await source.confirm(address)

    def _take(self, groups: Sequence[Any]) -> None:
        for group in groups:
            name = group.group_id
            self.size += 1
            for topic, row, offset in _rows(group):
                self.size += 1
                if row.error_code or offset.offset != -1:
                    self.used[name].add(topic)
                if getattr(row, "lag", -1) == 0:
                    self.finished.add((name, topic, row.partition_index))
            if is_denied(group):
                self.denied.add(name)
            else:
                unsettled = self.unsettled if self._is_wanted(name) else {}
                _take_offsets(group, self._topics, self.offsets, unsettled)

    async def _ask_for_first_offsets(
        self, address: Address, names: Collection[str], promoting: Mapping[str, int]
    ) -> None:
        """Names partitions without an offset, because Kafka otherwise omits a first one that an
        open transaction is about to commit.
        """
        if not promoting:
            return
        # Groups that have offsets only in other topics are the least likely, and come last.
        others = self.used.keys() - {key[0] for key in self.offsets if key[1] in promoting}
        order = sorted(
            (name for name in names if self._is_wanted(name) and name not in self.denied),
            key=lambda name: (name in others, name in self.used, name),
        )
        lacking = self._lacking(order, promoting)
        for _ in range(_FIRST_OFFSET_REQUESTS):
            if groups := _by_group(islice(lacking, _FIRST_OFFSETS_PER_REQUEST)):
                response = await self._source.ask(
                    address, "offset_fetch", groups=groups, require_stable=True
                )
                self._take(response.groups)
        if key := next(lacking, None):
            self.unasked.update(order[order.index(key[0]) :])

    def _lacking(self, names: Sequence[str], counts: Mapping[str, int]) -> Iterator[OffsetKey]:
        for name in names:
            for topic, count in counts.items():
                keys = ((name, topic, number) for number in range(count))
                yield from (key for key in keys if key not in self.offsets)


def _by_group(keys: Iterable[OffsetKey]) -> list[dict[str, Any]]:
    """Returns the groups of an OffsetFetch request for offsets that are sorted by group and topic."""
    return [
        {
            "group_id": name,
            "topics": [
                {"name": topic, "partition_indexes": tuple(key[2] for key in of_topic)}
                for topic, of_topic in groupby(of_group, itemgetter(1))
            ],
        }
        for name, of_group in groupby(keys, itemgetter(0))
    ]


async def _fetch(
    source: Source, address: Address, names: Sequence[str], *, is_share: bool
) -> list[Any]:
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
    """Yields the topic, the row and the offset of each partition in a group of either response."""
    for topic in group.topics:
        for row in topic.partitions:
            if hasattr(topic, "topic_name"):
                start = row.start_offset if row.start_offset >= 0 else _UNSTARTED
                yield topic.topic_name, row, GroupOffset(start, -1, "", is_share=True)
            else:
                offset, epoch = max(-1, row.committed_offset), row.committed_leader_epoch
                yield topic.name, row, GroupOffset(offset, epoch, row.metadata or "")


async def confirm_gone(source: Source, missing: Collection[OffsetKey], *, is_share: bool) -> None:
    """Confirms with the groups' coordinators that the `missing` offsets are gone.

    A listing is no proof, because it omits the groups of a broker that is away.

    Raises:
        UnavailableError: No broker answers for one of the groups, or one has such an offset after all.
    """
    pending, topics = sorted({key[0] for key in missing}), {key[1] for key in missing}
    offsets: dict[OffsetKey, GroupOffset] = {}
    unsettled: dict[str, str] = {}
    for address in source.brokers.values():
        answered = set()
        for group in await _fetch(source, address, pending, is_share=is_share):
            if not group.error_code or group.error_code.name == "group_id_not_found":
                _take_offsets(group, topics, offsets, unsettled)
                answered.add(group.group_id)
            elif is_denied(group):
                raise refusal(_subject(group), group.error_code)
        if answered:
            await source.confirm(address)
        pending = [name for name in pending if name not in answered]
    if pending := pending or [key[0] for key in missing if key in offsets or key[1] in unsettled]:
        raise UnavailableError(
            f"the source has not listed the offsets of group {shortened(pending[0])!r}"
        )


def _take_offsets(
    group: Any,
    topics: Collection[str],
    offsets: dict[OffsetKey, GroupOffset],
    unsettled: dict[str, str],
) -> None:
    if group.error_code and group.error_code.name != "group_id_not_found":
        raise refusal(_subject(group), group.error_code)
    for topic, row, offset in _rows(group):
        if topic in topics and row.error_code:
            unsettled[topic] = refusal(_subject(group), row.error_code).message
        elif topic in topics and offset.offset != -1:
            offsets[group.group_id, topic, row.partition_index] = offset


def _subject(group: Any) -> str:
    return f"OffsetFetch of group {shortened(group.group_id)!r}"
