"""Copies the source's ACLs and quotas."""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.links import ACLS, QUOTAS, named, part_of, topic_of
from aquifer_core.cluster_metadata.quotas import DEFAULT, QuotaKey
from aquifer_core.errors import InvalidRequestError, PermissionDeniedError
from aquifer_rpc.convert.access import acl_from_pb, acl_to_pb, quota_to_pb

from aquifer_manager.adapters.links.denied import may_allow_everyone
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source, refusal
from aquifer_manager.domain.links.checklist import Item, open_source, unread_acls, withheld_acls
from aquifer_manager.domain.links.protection import readable_by_all

_ACL_BYTES_PER_REQUEST: Final = 1 << 20
_ACCESS_S: Final = 60.0
ACL_S: Final = 0.005
"""The pause between two readings of the ACLs and quotas grows by this for each of them."""
_SECURITY_DISABLED: Final = 54
_ANY: Final = 1
_NAMED_ACLS: Final = 20
_WITHHELD: Final = "ACLs and quotas that would also affect the clients of other topics here, for"


class Access:
    """Follows the source's ACLs and quotas, and lists what cannot be copied.

    Attributes:
        notes: What is not copied.
        missing_rights: What the link's user may not read, with the remedy.
        items: The open items of the checklist.
    """

    def __init__(self, context: LinkContext) -> None:
        self.notes: list[str] = []
        self.missing_rights: list[str] = []
        self.items: list[Item] = []
        self._context = context
        self._stored: list[pb.CopyAccessRequest] = []
        self._due_s, self._listed = -math.inf, 0
        self._allows_everyone: bool | None = None
        self._withheld: dict[tuple[bool, int], pb.CopyAccessResponse] = {}

    async def copy(
        self,
        source: Source,
        is_linked: Callable[[str], bool],
        protected: Collection[str],
        *,
        anyway: bool,
    ) -> None:
        """Stores the ACLs and quotas if they have changed, or `anyway`.

        `protected` are the copies that need an ACL here.
        """
        context, notes, missing = self._context, list[str](), list[str]()
        if not anyway and context.clock.monotonic_s() < self._due_s:
            return
        items, quotas = list[Item](), pb.CopyAccessRequest(run=context.run)
        requests, denies = [quotas], context.enforces_acls
        if ACLS not in context.link.skipped:
            try:
                acls = await list_acls(source)
                chosen = await asyncio.to_thread(_chosen, acls or (), is_linked, notes)
                requests, self._listed = (
                    requests + _acl_requests(context.run, chosen),
                    len(acls or ()),
                )
                if context.guards_protected and not denies:
                    readable = await asyncio.to_thread(readable_by_all, acls or (), protected)
                    denies = None in readable.values()
                items += await self._openness(source, acls, anew=anyway) if denies else ()
            except PermissionDeniedError as error:
                missing.append(f"ACLs: {error.message}, or use --skip acls")
            except InvalidRequestError as error:
                notes.append(f"ACLs: {error.message}")
                items.append(unread_acls(error.message))
        if QUOTAS not in context.link.skipped:
            try:
                rates = await _quotas(source, notes)
                quotas.quotas.extend(
                    quota_to_pb(key, rates[key]) for key in sorted(rates, key=repr)
                )
                quotas.has_quotas = True
            except PermissionDeniedError as error:
                missing.append(f"quotas: {error.message}, or use --skip quotas")
            except InvalidRequestError as error:
                notes.append(f"quotas: {error.message}")
        notes += await _passwords(source)
        withheld = await self._store(requests, anyway=anyway)
        notes += named(_WITHHELD, {what for part in withheld for what in part.withheld})
        first = sorted(acl_from_pb(acl) for part in withheld for acl in part.withheld_acls)
        count = sum(part.withheld_acl_count for part in withheld)
        items += withheld_acls(context.run.name, first[:_NAMED_ACLS], count)
        self.notes, self.missing_rights = notes, missing
        self.items = items if denies else []
        self._due_s = context.clock.monotonic_s() + (self._listed + len(quotas.quotas)) * ACL_S

    async def _store(
        self, requests: list[pb.CopyAccessRequest], *, anyway: bool
    ) -> Collection[pb.CopyAccessResponse]:
        """Sends the requests that have changed, and returns what each has withheld."""
        stored, self._stored = self._stored, []
        withheld: dict[tuple[bool, int], pb.CopyAccessResponse] = {}
        for part in (part for part in requests if part.has_acls or part.has_quotas):
            key = (part.has_acls, part.acl_part)
            if anyway or part not in stored:
                response = await self._context.service.copy_access.within(_ACCESS_S).send(part)
                withheld[key] = pb.CopyAccessResponse(
                    withheld=response.withheld,
                    withheld_acls=response.withheld_acls,
                    withheld_acl_count=response.withheld_acl_count,
                )
            else:
                withheld[key] = self._withheld[key]
        self._stored, self._withheld = requests, withheld
        return withheld.values()

    async def _openness(
        self, source: Source, acls: Collection[Acl] | None, *, anew: bool
    ) -> list[Item]:
        """The item for a source whose clients need no ACL. The source logs the refusals of that
        check, so it is made rarely.
        """
        if acls is None:
            return [open_source("has no authorizer")]
        if anew or self._allows_everyone is None:
            self._allows_everyone = await may_allow_everyone(source, acls)
        cause = "may allow everyone where it has no ACL (allow.everyone.if.no.acl.found)"
        return [open_source(cause)] if self._allows_everyone else []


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


async def list_acls(source: Source) -> list[Acl] | None:
    """Lists all ACLs; None if the source has no authorizer."""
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
    if response.error_code == _SECURITY_DISABLED:
        return None
    if response.error_code:
        raise refusal("DescribeAcls", response.error_code)
    acls = list[Acl]()
    for resource in response.resources:
        pattern = (resource.resource_type, resource.resource_name, resource.pattern_type)
        acls += (
            Acl(*pattern, row.principal, row.host, row.operation, row.permission_type)
            for row in resource.acls
        )
        await asyncio.sleep(0)
    return acls


def _chosen(
    listed: Collection[Acl], is_linked: Callable[[str], bool], notes: list[str]
) -> list[Acl]:
    """Chooses the ACLs to copy: all but those of single topics that the link leaves out.

    The metadata service drops its fences.
    """
    acls, invalid = set(), set()
    for entry in listed:
        if (topic := topic_of(entry)) is not None and not is_linked(topic):
            continue
        try:
            entry.validate()
        except InvalidRequestError:
            invalid.add(entry.resource_name)
        else:
            acls.add(entry)
    notes += named("ACLs of a kind that this cluster lacks, for", invalid)
    return sorted(acls)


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
