"""Copies what the source knows of its clients: group offsets, ACLs and quotas."""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client._kafka.brokers import Address
from aquifer_core._concurrency.fan_out import gather_all
from aquifer_core.cluster_metadata._links import ACLS, GROUPS, QUOTAS, fence_of, part_of, topic_of
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.quotas import DEFAULT, QuotaKey
from aquifer_core.errors import InvalidRequestError, PermissionDeniedError
from aquifer_core.text.escaping import shortened
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.access import acl_to_pb, quota_to_pb

from aquifer_manager.adapters.links.hidden import hides_groups, is_denied
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source, refusal

_GROUPS_PER_REQUEST: Final = 100
_OFFSETS_PER_REQUEST: Final = 500
"""Fits a message even with the longest group ids and metadata that Kafka allows by default."""
_OTHER_GROUPS: Final = 1_000
"""How many of the groups without an offset in a linked topic are read each time, in turns."""
_ACL_BYTES_PER_REQUEST: Final = 1 << 20
_ACCESS_S: Final = 60.0
_ACL_S: Final = 0.005
"""The pause between two readings of the ACLs and quotas grows by this for each of them."""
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
    """Follows the offsets of the source's groups. `read` goes before a look at the logs, and `store` after it.

    Attributes:
        count: The number of groups and offsets in the last reading.
    """

    def __init__(self, context: LinkContext) -> None:
        self.count = 0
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

    def unsettled(self, topic: str) -> str:
        """Says why a group's offset in a topic could not be read or stored, as when a transaction is about to change it; usually empty."""
        return self._unsettled.get(topic) or self._unstored.get(topic, "")

    async def read(
        self, source: Source, is_linked: Callable[[str], bool], *, is_last: bool
    ) -> None:
        """Reads the offsets in linked topics. Unless it is the last reading, it leaves out some groups that had none."""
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

        async def of_broker(address: Address) -> None:
            listing = await source.ask(address, "list_groups")
            if listing.error_code:
                raise refusal("ListGroups", listing.error_code)
            rows = [row for row in listing.groups if patterns.has_group(row.group_id)]
            shares.update(row.group_id for row in rows if row.protocol_type == "share")
            names = [row.group_id for row in rows if row.protocol_type != "share"]
            listed.update(names)
            names = [name for name in names if name not in resting]
            for start in range(0, len(names), _GROUPS_PER_REQUEST):
                groups = [
                    {"group_id": name, "topics": None}
                    for name in names[start : start + _GROUPS_PER_REQUEST]
                ]
                response = await source.ask(
                    address, "offset_fetch", groups=groups, require_stable=True
                )
                for group in response.groups:
                    sizes.append(1 + sum(len(topic.partitions) for topic in group.topics))
                    if is_denied(group):
                        denied.add(group.group_id)
                    else:
                        _take_offsets(group, is_linked, offsets, unsettled)
            await source.confirm(address)

        self._may_be_hidden = await hides_groups(source, self._context.link.groups)
        await gather_all(map(of_broker, source.brokers.values()))
        self._read, self._unsettled, self._shares = offsets, unsettled, shares
        # A group whose only offsets are unsettled is read again too.
        self._others = (resting if unsettled else listed) & listed - {key[0] for key in offsets}
        self._denied, self._read_for, self.count = denied & listed, patterns, sum(sizes)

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
        missing_rights: What the link's user may not read, with the remedy.
    """

    def __init__(self, context: LinkContext) -> None:
        self.notes: list[str] = []
        self.missing_rights: list[str] = []
        self._context = context
        self._stored: list[pb.CopyAccessRequest] = []
        self._due_s = -math.inf
        self._withheld: dict[tuple[bool, int], Sequence[str]] = {}

    async def copy(self, source: Source, is_linked: Callable[[str], bool], *, anyway: bool) -> None:
        """Stores the ACLs and quotas if they have changed, or `anyway`."""
        context, notes, missing = self._context, list[str](), list[str]()
        if not anyway and context.clock.monotonic_s() < self._due_s:
            return
        requests = [request := pb.CopyAccessRequest(run=context.run)]
        listed = 0
        if ACLS not in context.link.skipped:
            try:
                acls, listed = await _acls(source, is_linked, notes)
                requests += _acl_requests(context.run, acls)
            except PermissionDeniedError as error:
                missing.append(f"ACLs: {error.message}, or use --skip acls")
            except InvalidRequestError as error:
                notes.append(f"ACLs: {error.message}")
        if QUOTAS not in context.link.skipped:
            try:
                quotas = await _quotas(source, notes)
                request.quotas.extend(
                    quota_to_pb(key, quotas[key]) for key in sorted(quotas, key=repr)
                )
                request.has_quotas = True
            except PermissionDeniedError as error:
                missing.append(f"quotas: {error.message}, or use --skip quotas")
            except InvalidRequestError as error:
                notes.append(f"quotas: {error.message}")
        notes += await _passwords(source)
        stored, self._stored = self._stored, []
        withheld: dict[tuple[bool, int], Sequence[str]] = {}
        for part in (part for part in requests if part.has_acls or part.has_quotas):
            key = (part.has_acls, part.acl_part)
            if anyway or part not in stored:
                response = await call_unary(context.service.CopyAccess, part, deadline_s=_ACCESS_S)
                withheld[key] = response.withheld
            else:
                withheld[key] = self._withheld[key]
        notes += named(
            "ACLs and quotas that would also affect the clients of other topics here, for",
            set[str]().union(*withheld.values()),
        )
        self._stored, self._withheld = requests, withheld
        self.notes, self.missing_rights = notes, missing
        self._due_s = context.clock.monotonic_s() + (listed + len(request.quotas)) * _ACL_S


def named(what: str, names: Collection[str]) -> list[str]:
    """Returns a note that lists the first few names, or none if there are no names."""
    shown = ", ".join(shortened(name, 100) for name in sorted(names)[:_NAMED])
    more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return [f"{what}: {shown}{more}"] if names else []


def _take_offsets(
    group: Any,
    is_linked: Callable[[str], bool],
    offsets: dict[_Key, _Offset],
    unsettled: dict[str, str],
) -> None:
    if group.error_code and group.error_code.name != "group_id_not_found":
        raise refusal(f"OffsetFetch of group {shortened(group.group_id)!r}", group.error_code)
    for topic in group.topics:
        for row in topic.partitions if is_linked(topic.name) else ():
            if row.error_code:
                subject = f"OffsetFetch of group {shortened(group.group_id)!r}"
                unsettled[topic.name] = refusal(subject, row.error_code).message
            elif row.committed_offset >= 0:
                offsets[group.group_id, topic.name, row.partition_index] = _Offset(
                    row.committed_offset, row.committed_leader_epoch, row.metadata or ""
                )


def _acl_requests(run: pb.LinkRun, acls: Collection[Acl]) -> list[pb.CopyAccessRequest]:
    """Splits ACLs into requests by their hash, so that a change of one ACL changes one request."""
    size_bytes = sum(
        len(f"{acl.resource_name}{acl.principal}{acl.host}".encode()) + 16 for acl in acls
    )
    count = size_bytes // _ACL_BYTES_PER_REQUEST + 1
    parts = defaultdict(list)
    for acl in acls:
        parts[part_of(acl, count)].append(acl_to_pb(acl))
    return [
        pb.CopyAccessRequest(
            run=run, has_acls=True, acls=parts[part], acl_parts=count, acl_part=part
        )
        for part in range(count)
    ]


async def _acls(
    source: Source, is_linked: Callable[[str], bool], notes: list[str]
) -> tuple[list[Acl], int]:
    """Lists the ACLs to copy: all but those of single topics that the link leaves out, and fences. Also counts all of them."""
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
    return sorted(acls), sum(len(resource.acls) for resource in response.resources)


async def _passwords(source: Source) -> list[str]:
    """Returns a note about the SCRAM passwords, which Kafka never reveals."""
    try:
        # An empty list also stands for all users. With null, Kafka fails to build its refusal.
        users = await source.ask(None, "describe_user_scram_credentials", users=())
    except InvalidRequestError:
        return []
    if users.error_code:
        return ["passwords of SCRAM users, if there are any"]
    return named("passwords of SCRAM users", [result.user for result in users.results])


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
