"""Reads the offsets and the members of the source's groups."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final, NamedTuple

from aquifer_client._kafka.brokers import Address
from aquifer_client._kafka.probes import is_denied
from aquifer_core.errors import UnavailableError
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.members import assigned_topics
from aquifer_manager.adapters.links.source import Source, refusal

_GROUPS_PER_REQUEST: Final = 100
_WITHOUT_MEMBERS: Final = ("empty", "dead")
_FIRST_OFFSETS_PER_REQUEST: Final = 10_000
_FIRST_OFFSET_REQUESTS: Final = 10
"""Bounds the time for which a promotion asks each broker about offsets that do not exist yet."""

OffsetKey = tuple[str, str, int]
"""Group, topic and partition."""


class GroupOffset(NamedTuple):
    """What a group has committed for a partition."""

    offset: int
    leader_epoch: int
    metadata: str


class GroupReading:
    """What the coordinators have said about their groups and some topics.

    Attributes:
        unsettled: Says why an offset in a topic could not be read.
        assigned: Pairs of a wanted group and a topic that its members read.
        unasked: Groups that lack more offsets than the reading has asked for.
        size: The number of groups and offsets in the responses.
    """

    def __init__(
        self, source: Source, topics: Collection[str], is_wanted: Callable[[str], bool]
    ) -> None:
        self.listed: Final[set[str]] = set()
        self.shares: Final[set[str]] = set()
        self.denied: Final[set[str]] = set()
        self.with_members: Final[set[str]] = set()
        self.assigned: Final[set[tuple[str, str]]] = set()
        self.offsets: Final[dict[OffsetKey, GroupOffset]] = {}
        self.unsettled: Final[dict[str, str]] = {}
        self.unasked: Final[set[str]] = set()
        self.size = 0
        self._source = source
        self._topics = topics
        self._is_wanted = is_wanted
        self._with_offsets: set[str] = set()

    async def add(
        self, address: Address, resting: Collection[str], promoting: Mapping[str, int]
    ) -> None:
        """Reads a broker's groups, except the `resting` ones. `promoting` has the numbers of partitions of topics."""
        source = self._source
        listing = await source.ask(address, "list_groups")
        if listing.error_code:
            raise refusal("ListGroups", listing.error_code)
        self.shares.update(row.group_id for row in listing.groups if row.protocol_type == "share")
        rows = [row for row in listing.groups if row.protocol_type != "share"]
        self.listed.update(row.group_id for row in rows)
        rows = [row for row in rows if row.group_id not in resting]
        for start in range(0, len(rows), _GROUPS_PER_REQUEST):
            some = [row.group_id for row in rows[start : start + _GROUPS_PER_REQUEST]]
            self._take(await _fetch(source, address, some))
        active = [row for row in rows if row.group_state.lower() not in _WITHOUT_MEMBERS]
        self.with_members.update(row.group_id for row in active)
        wanted = [row for row in active if self._is_wanted(row.group_id)]
        pairs = await assigned_topics(source, address, wanted)
        self.assigned.update(pair for pair in pairs if pair[1] in self._topics)
        consumers = {row.group_id for row in rows if row.protocol_type in ("", "consumer")}
        elsewhere = {pair[0] for pair in pairs} - {
            pair[0] for pair in pairs if pair[1] in promoting
        }
        await self._ask_for_first_offsets(address, consumers - elsewhere, promoting)
        await source.confirm(address)

    def _take(self, groups: Sequence[Any]) -> None:
        for group in groups:
            name = group.group_id
            self.size += 1 + sum(len(topic.partitions) for topic in group.topics)
            if group.topics:
                self._with_offsets.add(name)
            if is_denied(group):
                self.denied.add(name)
            else:
                unsettled = self.unsettled if self._is_wanted(name) else {}
                _take_offsets(group, self._topics, self.offsets, unsettled)

    async def _ask_for_first_offsets(
        self, address: Address, names: Collection[str], promoting: Mapping[str, int]
    ) -> None:
        """Names partitions without an offset, because Kafka otherwise omits a first one that an open transaction is about to commit."""
        if not promoting:
            return
        # Groups that have offsets only in other topics are the least likely, and come last.
        others = self._with_offsets - {key[0] for key in self.offsets if key[1] in promoting}
        order = sorted(
            (name for name in names if self._is_wanted(name) and name not in self.denied),
            key=lambda name: (name in others, name in self._with_offsets, name),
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


async def _fetch(source: Source, address: Address, names: Collection[str]) -> Any:
    groups = [{"group_id": name, "topics": None} for name in names]
    return (await source.ask(address, "offset_fetch", groups=groups, require_stable=True)).groups


async def confirm_gone(source: Source, missing: Collection[OffsetKey]) -> None:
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
        for start in range(0, len(pending), _GROUPS_PER_REQUEST):
            for group in await _fetch(
                source, address, pending[start : start + _GROUPS_PER_REQUEST]
            ):
                if not group.error_code or group.error_code.name == "group_id_not_found":
                    _take_offsets(group, topics, offsets, unsettled)
                    answered.add(group.group_id)
                elif is_denied(group):
                    raise refusal(
                        f"OffsetFetch of group {shortened(group.group_id)!r}", group.error_code
                    )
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
        raise refusal(f"OffsetFetch of group {shortened(group.group_id)!r}", group.error_code)
    for topic in group.topics:
        for row in topic.partitions if topic.name in topics else ():
            if row.error_code:
                subject = f"OffsetFetch of group {shortened(group.group_id)!r}"
                unsettled[topic.name] = refusal(subject, row.error_code).message
            elif row.committed_offset >= 0:
                offsets[group.group_id, topic.name, row.partition_index] = GroupOffset(
                    row.committed_offset, row.committed_leader_epoch, row.metadata or ""
                )
