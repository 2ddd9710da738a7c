"""Copies what the source knows of its clients: group offsets, ACLs and quotas."""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client._kafka.brokers import Address
from aquifer_core._concurrency.fan_out import gather_all
from aquifer_core.cluster_metadata._links import ACLS, QUOTAS, fence_of, topic_of
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.quotas import DEFAULT, QuotaKey
from aquifer_core.errors import InvalidRequestError, PermissionDeniedError
from aquifer_core.text.escaping import shortened
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.access import acl_to_pb, quota_to_pb

from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source, refusal

_GROUPS_PER_REQUEST: Final = 100
_OFFSETS_PER_REQUEST: Final = 500
"""Fits a message even with the longest group ids and metadata that Kafka allows by default."""
_SECURITY_DISABLED: Final = 54
_ANY: Final = 1
_NAMED: Final = 5

_Key = tuple[str, str, int]
"""Group, topic and partition."""


class _Offset(NamedTuple):
    offset: int
    leader_epoch: int
    metadata: str


class GroupOffsets:
    """Follows the offsets of the source's groups. `read` goes before a look at the logs, and `store` after it."""

    def __init__(self, context: LinkContext) -> None:
        self._context = context
        self._read: dict[_Key, _Offset] = {}
        self._stored: dict[_Key, _Offset] | None = None
        self._unsettled: dict[str, str] = {}
        self._unstored: dict[str, str] = {}
        self._shares: set[str] = set()
        self._active: set[str] = set()
        self._advanced: set[str] = set()

    @property
    def count(self) -> int:
        """The number of offsets that the source has."""
        return len(self._read)

    def notes(self) -> list[str]:
        """What is not copied."""
        return [
            *named("share groups", self._shares),
            *named("offsets of groups that have members here", self._active),
            *named("offsets of groups that are further here than at the source", self._advanced),
        ]

    def unsettled(self, topic: str) -> str:
        """Says why a group's offset in a topic could not be read or stored, as when a transaction is about to change it; usually empty."""
        return self._unsettled.get(topic) or self._unstored.get(topic, "")

    async def read(self, source: Source) -> None:
        """Reads all offsets from the groups' coordinators."""
        offsets: dict[_Key, _Offset] = {}
        unsettled: dict[str, str] = {}
        shares: set[str] = set()

        async def of_broker(address: Address) -> None:
            listing = await source.ask(address, "list_groups")
            if listing.error_code:
                raise refusal("ListGroups", listing.error_code)
            shares.update(row.group_id for row in listing.groups if row.protocol_type == "share")
            names = [row.group_id for row in listing.groups if row.protocol_type != "share"]
            for start in range(0, len(names), _GROUPS_PER_REQUEST):
                groups = [
                    {"group_id": name, "topics": None}
                    for name in names[start : start + _GROUPS_PER_REQUEST]
                ]
                response = await source.ask(
                    address, "offset_fetch", groups=groups, require_stable=True
                )
                for group in response.groups:
                    _take_offsets(group, offsets, unsettled)
            await source.confirm(address)

        await gather_all(map(of_broker, source.brokers.values()))
        self._read, self._unsettled, self._shares = offsets, unsettled, shares

    async def store(
        self,
        copying: Mapping[str, str],
        promoted: Mapping[str, str],
        doubtful: Collection[str],
        *,
        everything: bool,
    ) -> None:
        """Stores the offsets that have changed. The topics are given as ids by name.

        With `everything`, those of the topics that are being copied are stored anyway. Those of promoted topics never are,
        because that would undo an operator's reset. The offsets of `doubtful` topics may be of another history, and wait.
        """
        stored = self._stored
        wanted = [
            pb.CopiedOffset(group_id=group, topic_id=topic_id, partition=number, **value._asdict())
            for (group, topic, number), value in self._read.items()
            if (topic_id := copying.get(topic) or promoted.get(topic))
            and (
                (topic in copying and (everything or stored is None))
                or (stored is not None and stored.get((group, topic, number)) != value)
                or (topic in copying and group in self._active)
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
        self._unstored = {
            name: f"{name}: its group offsets are not copied until the source is known to have the same records"
            for name in doubtful
        } | {
            name: f"{name}: group {shortened(waiting[topic_id])!r} has members here, so it cannot take its offsets from the source; stop them"
            for name, topic_id in copying.items()
            if topic_id in waiting
        }


class Access:
    """Follows the source's ACLs and quotas, and lists what cannot be copied.

    Attributes:
        notes: What is not copied.
    """

    def __init__(self, context: LinkContext) -> None:
        self.notes: list[str] = []
        self._context = context
        self._stored: pb.CopyAccessRequest | None = None
        self._withheld: list[str] = []

    async def copy(self, source: Source, is_linked: Callable[[str], bool], *, anyway: bool) -> None:
        """Stores the ACLs and quotas if they have changed, or `anyway`. A right that the link lacks is only noted."""
        context, notes = self._context, list[str]()
        request = pb.CopyAccessRequest(run=context.run)
        if ACLS not in context.link.skipped:
            try:
                request.acls.extend(map(acl_to_pb, await _acls(source, is_linked, notes)))
                request.has_acls = True
            except (PermissionDeniedError, InvalidRequestError) as error:
                notes.append(f"ACLs: {error.message}")
        if QUOTAS not in context.link.skipped:
            try:
                quotas = await _quotas(source, notes)
                request.quotas.extend(
                    quota_to_pb(key, quotas[key]) for key in sorted(quotas, key=repr)
                )
                request.has_quotas = True
            except (PermissionDeniedError, InvalidRequestError) as error:
                notes.append(f"quotas: {error.message}")
        with suppress(InvalidRequestError):
            users = await source.ask(None, "describe_user_scram_credentials", users=None)
            notes += named("passwords of SCRAM users", [result.user for result in users.results])
            if users.error_code:
                notes.append("passwords of SCRAM users, if there are any")
        if anyway or request != self._stored:
            self._withheld = named(
                "ACLs and quotas that would also affect the clients of other topics here, for",
                (await call_unary(context.service.CopyAccess, request)).withheld,
            )
        self._stored, self.notes = request, notes + self._withheld


def named(what: str, names: Collection[str]) -> list[str]:
    """Returns a note that lists the first few names, or none if there are no names."""
    shown = ", ".join(shortened(name, 100) for name in sorted(names)[:_NAMED])
    more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return [f"{what}: {shown}{more}"] if names else []


def _take_offsets(group: Any, offsets: dict[_Key, _Offset], unsettled: dict[str, str]) -> None:
    if group.error_code and group.error_code.name != "group_id_not_found":
        raise refusal(f"OffsetFetch of group {shortened(group.group_id)!r}", group.error_code)
    for topic in group.topics:
        for row in topic.partitions:
            if row.error_code:
                subject = f"OffsetFetch of group {shortened(group.group_id)!r}"
                unsettled[topic.name] = refusal(subject, row.error_code).message
            elif row.committed_offset >= 0:
                offsets[group.group_id, topic.name, row.partition_index] = _Offset(
                    row.committed_offset, row.committed_leader_epoch, row.metadata or ""
                )


async def _acls(
    source: Source, is_linked: Callable[[str], bool], notes: list[str]
) -> Iterable[Acl]:
    """Lists the ACLs to copy: all but those of single topics that the link leaves out, and fences."""
    response = await source.ask(
        None,
        "describe_acls",
        resource_type_filter=_ANY,
        resource_name_filter=None,
        pattern_type_filter=_ANY,
        principal_filter=None,
        host_filter=None,
        operation=_ANY,
        permission_type=_ANY,
    )
    if response.error_code not in (0, _SECURITY_DISABLED):
        raise refusal("DescribeAcls", response.error_code)
    acls, fenced, invalid = set(), set(), set()
    for resource in response.resources:
        pattern = (resource.resource_type, resource.resource_name, resource.pattern_type)
        for row in resource.acls:
            entry = Acl(*pattern, row.principal, row.host, row.operation, row.permission_type)
            if (topic := topic_of(entry)) is not None and not is_linked(topic):
                continue
            try:
                entry.validate()
            except InvalidRequestError:
                invalid.add(entry.resource_name)
            else:
                if topic is not None and entry == fence_of(topic):
                    fenced.add(topic)
                else:
                    acls.add(entry)
        await asyncio.sleep(0)
    notes += named("ACLs that deny everyone to write to", fenced)
    notes += named("ACLs of a kind that this cluster lacks, for", invalid)
    return sorted(acls)


async def _quotas(source: Source, notes: list[str]) -> dict[QuotaKey, float]:
    response = await source.ask(None, "describe_client_quotas", components=(), strict=False)
    if response.error_code:
        raise refusal("DescribeClientQuotas", response.error_code)
    quotas, unknown = {}, set()
    for entry in response.entries or ():
        entity = {part.entity_type: part.entity_name or DEFAULT for part in entry.entity}
        for quota in entry.values:
            key = QuotaKey(quota.key, entity.get("user"), entity.get("client-id"))
            rate = float(math.ceil(quota.value)) if math.isfinite(quota.value) else 0.0
            try:
                key.validate(rate)
                quotas[key] = rate
            except InvalidRequestError:
                unknown.add(quota.key)
    notes += named("quotas of a kind that this cluster lacks", unknown)
    return quotas
