"""Copies the offsets of the source's groups."""

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client._kafka.brokers import Address
from aquifer_core._concurrency.fan_out import gather_all
from aquifer_core.cluster_metadata._links import GROUPS, named
from aquifer_core.errors import UnavailableError
from aquifer_core.runtime._streams import closing
from aquifer_core.text.escaping import shortened
from aquifer_rpc.client.calls import call_stream, call_unary

from aquifer_manager.adapters.links.hidden import hides_groups, is_denied
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source, refusal
from aquifer_manager.domain.links.checklist import Item, active_groups, left_out_groups

_GROUPS_PER_REQUEST: Final = 100
_OFFSETS_PER_REQUEST: Final = 500
"""Fits a message even with the longest group ids and metadata that Kafka allows by default."""
_OTHER_GROUPS: Final = 1_000
"""How many of the groups without an offset in a linked topic are read each time, in turns."""
_WITHOUT_MEMBERS: Final = ("empty", "dead")
_LISTING_S: Final = 120.0

_Key = tuple[str, str, int]
"""Group, topic and partition."""


class _Offset(NamedTuple):
    offset: int
    leader_epoch: int
    metadata: str


_GONE: Final = _Offset(-1, -1, "")


class GroupOffsets:
    """Follows the offsets of the source's groups. `read` goes before a look at the logs, and `store` after it.

    Attributes:
        count: The number of groups and offsets in the last reading.
        matches_none: The source has groups, and the link's pattern matches none of them.
    """

    def __init__(self, context: LinkContext) -> None:
        self.count, self.matches_none = 0, False
        self._context = context
        self._others: set[str] = set()
        self._denied: set[str] = set()
        self._may_be_hidden = False
        self._turn = 0
        self._read_for = context.patterns
        self._read: dict[_Key, _Offset] = {}
        self._stored: dict[_Key, _Offset] | None = None
        self._unsettled: dict[str, str] = {}
        self._unstored: dict[str, str] = {}
        self._left_out: set[tuple[str, str]] = set()
        self._with_members: set[tuple[str, str]] = set()
        self._gone: set[_Key] = set()
        self._shares: set[str] = set()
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
        if self._may_be_hidden:
            hidden = "the offsets of groups that the source may hide from it"
            missing.append(f"{hidden}; grant the link's user Describe on all groups, {remedy}")
        return missing

    def notes(self) -> list[str]:
        """What is not copied."""
        return [
            *named("share groups", self._shares),
            *named("offsets of groups that have members here", self._active),
            *named("offsets of groups that are further here than at the source", self._advanced),
        ]

    def items(self, topics: Collection[str]) -> list[Item]:
        """The open items of the checklist for some topics."""
        if GROUPS in self._context.link.skipped:
            return []
        left_out, active = (
            {group for group, topic in pairs if topic in topics}
            for pairs in (self._left_out, self._with_members)
        )
        return [*left_out_groups(self._context.run.name, left_out), *active_groups(active)]

    def unsettled(self, topic: str) -> str:
        """Says why a group's offset in a topic could not be read or stored, as when a transaction is about to change it; usually empty."""
        return self._unsettled.get(topic) or self._unstored.get(topic, "")

    async def read(
        self, source: Source, copying: Mapping[str, str], *, is_last: bool, everything: bool
    ) -> None:
        """Reads the offsets in the topics that are being copied, which are given as ids by name.

        Unless it is the last reading, it leaves out some groups that had none. With `everything`, it asks which offsets are stored here.
        """
        patterns = self._context.patterns
        turns = len(self._others) // _OTHER_GROUPS + 1
        self._turn += 1
        resting = {name for name in self._others if (hash(name) + self._turn) % turns}
        if is_last or patterns is not self._read_for:
            resting = set()
        listed: set[str] = set()
        denied = self._denied & resting
        sizes: list[int] = []
        offsets: dict[_Key, _Offset] = {}
        unsettled: dict[str, str] = {}
        shares: set[str] = set()
        with_members: set[str] = set()

        async def of_broker(address: Address) -> None:
            listing = await source.ask(address, "list_groups")
            if listing.error_code:
                raise refusal("ListGroups", listing.error_code)
            shares.update(row.group_id for row in listing.groups if row.protocol_type == "share")
            rows = [row for row in listing.groups if row.protocol_type != "share"]
            with_members.update(
                row.group_id for row in rows if row.group_state.lower() not in _WITHOUT_MEMBERS
            )
            names = [row.group_id for row in rows]
            listed.update(names)
            names = [name for name in names if name not in resting]
            for start in range(0, len(names), _GROUPS_PER_REQUEST):
                for group in await _fetch(
                    source, address, names[start : start + _GROUPS_PER_REQUEST]
                ):
                    sizes.append(1 + sum(len(topic.partitions) for topic in group.topics))
                    if is_denied(group):
                        denied.add(group.group_id)
                    else:
                        _take_offsets(
                            group,
                            copying,
                            offsets,
                            unsettled if patterns.has_group(group.group_id) else {},
                        )
            await source.confirm(address)

        self._may_be_hidden = await hides_groups(source, self._context.link.groups)
        await gather_all(map(of_broker, source.brokers.values()))
        wanted = {name for name in listed if patterns.has_group(name)}
        read = {key: value for key, value in offsets.items() if key[0] in wanted}
        known = await self._copied(copying) if everything or self._stored is None else self._stored
        missing = {
            key
            for key in {*known, *self._gone} - read.keys()
            if key[1] in copying and key[1] not in unsettled and patterns.has_group(key[0])
        }
        await _confirm_gone(source, missing)
        self._gone = missing
        self._read, self._unsettled, self._shares = (
            read,
            unsettled,
            set(filter(patterns.has_group, shares)),
        )
        self._left_out = {key[:2] for key in offsets if key[0] not in wanted}
        self._with_members = {key[:2] for key in read if key[0] in with_members}
        self.matches_none = bool(listed) and not (wanted or self._shares)
        # A group whose only offsets are unsettled is read again too.
        self._others = (resting if unsettled else listed) & listed - {key[0] for key in offsets}
        self._denied, self._read_for, self.count = denied & wanted, patterns, sum(sizes)

    async def store(
        self, copying: Mapping[str, str], doubtful: Collection[str], *, everything: bool
    ) -> None:
        """Stores the offsets that have changed, or `everything`, and removes those that are gone. The topics are given as ids by name.

        The offsets of `doubtful` topics may be of another history, and wait.
        """
        stored = self._stored
        wanted = [
            pb.CopiedOffset(group_id=group, topic_id=topic_id, partition=number, **value._asdict())
            for (group, topic, number), value in (
                self._read | dict.fromkeys(sorted(self._gone), _GONE)
            ).items()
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
            request = pb.CopyGroupOffsetsRequest(
                run=self._context.run, offsets=wanted[start : start + _OFFSETS_PER_REQUEST]
            )
            response = await call_unary(self._context.service.CopyGroupOffsets, request)
            active.update(response.active_groups)
            advanced.update(response.advanced_groups)
            waiting.update(response.waiting_groups)
        # An offset that could not be read this time has not changed.
        kept = {key: value for key, value in (stored or {}).items() if key[1] in self._unsettled}
        self._stored = {
            key: value for key, value in (kept | self._read).items() if key[1] not in doubtful
        }
        self._active, self._advanced = active, advanced
        self._gone = {key for key in self._gone if key[0] in active or key[1] in doubtful}
        self._unstored = {
            name: f"{name}: its group offsets are not copied until the source is known to have the same records"
            for name in doubtful
        } | {
            name: f"{name}: group {shortened(waiting[topic_id])!r} has members here, so it cannot take its offsets from the source; stop them"
            for name, topic_id in copying.items()
            if topic_id in waiting
        }

    async def _copied(self, copying: Mapping[str, str]) -> set[_Key]:
        names = {topic_id: name for name, topic_id in copying.items()}
        request = pb.ListCopiedOffsetsRequest(name=self._context.run.name)
        async with closing(
            call_stream(self._context.service.ListCopiedOffsets, request, deadline_s=_LISTING_S)
        ) as pages:
            return {
                (row.group_id, names[row.topic_id], row.partition)
                async for page in pages
                for row in page.offsets
                if row.topic_id in names
            }


async def _fetch(source: Source, address: Address, names: Collection[str]) -> Any:
    groups = [{"group_id": name, "topics": None} for name in names]
    return (await source.ask(address, "offset_fetch", groups=groups, require_stable=True)).groups


async def _confirm_gone(source: Source, missing: Collection[_Key]) -> None:
    """Makes sure that their coordinators lack some offsets. A listing is no proof, because it omits the groups of a broker that is away.

    Raises:
        UnavailableError: No broker answers for one of the groups, or one has such an offset after all.
    """
    pending, topics = sorted({key[0] for key in missing}), {key[1] for key in missing}
    offsets: dict[_Key, _Offset] = {}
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
    offsets: dict[_Key, _Offset],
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
                offsets[group.group_id, topic.name, row.partition_index] = _Offset(
                    row.committed_offset, row.committed_leader_epoch, row.metadata or ""
                )
