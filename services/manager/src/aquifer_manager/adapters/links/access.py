"""Copies the ACLs and quotas of a link's source cluster to this cluster.

A *note* is a line of the link's report that says what is not copied. An *item* is an entry of the
checklist that stands in the way of a promotion. The metadata service *withholds* (does not apply)
an ACL or quota that would also affect the clients of topics outside the link.
"""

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
_DEADLINE_S: Final = 60.0
ACL_S: Final = 0.005
"""Each ACL or quota of the source adds this time to the pause between two readings."""
_ACL_OVERHEAD_BYTES: Final = 16
"""The estimated size of an ACL in a request, apart from its three strings."""
_SECURITY_DISABLED: Final = 54
_ANY: Final = 1
_NAMED_ACLS: Final = 20
_WITHHELD: Final = "ACLs and quotas that would also affect the clients of other topics here, for"


class _Reading:
    """What one reading of the source's ACLs and quotas has found so far.

    Attributes:
        notes, missing_rights, items: The new values of the attributes of `Access`.
        acl_requests: The requests that store the source's ACLs in this cluster.
        needs_acls_here: Whether this cluster refuses clients of the linked topics that no ACL
            allows. Only then do the `items` matter.
    """

    def __init__(self, *, needs_acls_here: bool) -> None:
        self.notes: list[str] = []
        self.missing_rights: list[str] = []
        self.items: list[Item] = []
        self.acl_requests: list[pb.CopyAccessRequest] = []
        self.needs_acls_here = needs_acls_here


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
        # The requests of the last successful `_store`.
        self._stored: list[pb.CopyAccessRequest] = []
        self._due_s = -math.inf  # When the pause after the last reading ends.
        self._source_acl_count = 0
        # The cached result of `may_allow_everyone` for the source. None until it is checked.
        self._allows_everyone: bool | None = None
        # The response to each stored request, by the request's (`has_acls`, `acl_part`).
        self._withheld: dict[tuple[bool, int], pb.CopyAccessResponse] = {}

    async def copy(
        self,
        source: Source,
        is_linked: Callable[[str], bool],
        protected: Collection[str],
        *,
        anyway: bool,
    ) -> None:
        """Reads the source's ACLs and quotas, and stores the changes in this cluster.

        It also updates `notes`, `missing_rights` and `items`.

        Args:
            is_linked: Says whether the link copies the topic of a name.
            protected: The names of the linked topics that need an ACL in this cluster.
            anyway: Read even if the pause since the last reading has not passed, and store even
                what has not changed.
        """
        context = self._context
        if not anyway and context.clock.monotonic_s() < self._due_s:
            return
        quota_request = pb.CopyAccessRequest(run=context.run)
        reading = _Reading(needs_acls_here=context.enforces_acls)
        if ACLS not in context.link.skipped:
            await self._read_acls(source, reading, is_linked, protected, anyway=anyway)
        if QUOTAS not in context.link.skipped:
            await _add_quotas(source, reading, quota_request)
        reading.notes += await _password_notes(source)
        withheld = await self._store([quota_request, *reading.acl_requests], anyway=anyway)
        self._report_withheld(reading, withheld)
        self.notes, self.missing_rights = reading.notes, reading.missing_rights
        self.items = reading.items if reading.needs_acls_here else []
        # The more ACLs and quotas the source has, the longer the pause until the next reading.
        pause_s = (self._source_acl_count + len(quota_request.quotas)) * ACL_S
        self._due_s = context.clock.monotonic_s() + pause_s

    async def _read_acls(
        self,
        source: Source,
        reading: _Reading,
        is_linked: Callable[[str], bool],
        protected: Collection[str],
        *,
        anyway: bool,
    ) -> None:
        """Lists the source's ACLs, and adds the requests that copy them to `reading`.

        A refusal by the source is recorded in `reading` too. The other arguments are as for `copy`.
        """
        context = self._context
        try:
            acls = await list_acls(source)  # None if the source has no authorizer.
            to_copy = await asyncio.to_thread(_acls_to_copy, acls or (), is_linked, reading.notes)
            reading.acl_requests = _acl_requests(context.run, to_copy)
            self._source_acl_count = len(acls or ())
            if context.guards_protected and not reading.needs_acls_here:
                # This cluster serves a protected topic only if an ACL allows it. That matters if
                # such a topic has no ACL at the source, for which `readable_by_all` gives None.
                readable = await asyncio.to_thread(readable_by_all, acls or (), protected)
                reading.needs_acls_here = None in readable.values()
            if reading.needs_acls_here:
                reading.items += await self._open_source_items(source, acls, anew=anyway)
        except PermissionDeniedError as error:
            reading.missing_rights.append(f"ACLs: {error.message}, or use --skip acls")
        except InvalidRequestError as error:
            reading.notes.append(f"ACLs: {error.message}")
            reading.items.append(unread_acls(error.message))

    def _report_withheld(
        self, reading: _Reading, withheld: Collection[pb.CopyAccessResponse]
    ) -> None:
        """Adds a note and a checklist item for what the metadata service has withheld, if anything."""
        reading.notes += named(_WITHHELD, {what for part in withheld for what in part.withheld})
        withheld_sample = sorted(
            acl_from_pb(acl) for part in withheld for acl in part.withheld_acls
        )
        withheld_count = sum(part.withheld_acl_count for part in withheld)
        link_name = self._context.run.name
        reading.items += withheld_acls(link_name, withheld_sample[:_NAMED_ACLS], withheld_count)

    async def _store(
        self, requests: list[pb.CopyAccessRequest], *, anyway: bool
    ) -> Collection[pb.CopyAccessResponse]:
        """Sends the changed requests to the metadata service, or all of them with `anyway`.

        Returns what the service has withheld of each request. For an unchanged request, that is the
        earlier response.
        """
        # `_stored` stays empty if a request fails, so that the next call sends everything again.
        already_sent, self._stored = self._stored, []
        withheld: dict[tuple[bool, int], pb.CopyAccessResponse] = {}
        for request in requests:
            if not (request.has_acls or request.has_quotas):
                continue  # The quotas were skipped, or could not be read.
            key = (request.has_acls, request.acl_part)
            if anyway or request not in already_sent:
                response = await self._context.service.copy_access.within(_DEADLINE_S).send(request)
                withheld[key] = pb.CopyAccessResponse(
                    withheld=response.withheld,
                    withheld_acls=response.withheld_acls,
                    withheld_acl_count=response.withheld_acl_count,
                )
            else:
                withheld[key] = self._withheld[key]
        self._stored, self._withheld = requests, withheld
        return withheld.values()

    async def _open_source_items(
        self, source: Source, acls: Collection[Acl] | None, *, anew: bool
    ) -> list[Item]:
        """Returns a checklist item if the source may serve clients that no ACL allows.

        `acls` is None if the source has no authorizer. The check makes requests that the source may
        refuse and log. To spare that log, the previous result is reused unless `anew` is set.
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
        len(f"{acl.resource_name}{acl.principal}{acl.host}".encode()) + _ACL_OVERHEAD_BYTES
        for acl in acls
    )
    part_count = size_bytes // _ACL_BYTES_PER_REQUEST + 1
    parts = defaultdict(list)
    for acl in acls:
        parts[part_of(acl, part_count)].append(acl_to_pb(acl))
    return [
        pb.CopyAccessRequest(
            run=run, has_acls=True, acls=parts[part], acl_parts=part_count, acl_part=part
        )
        for part in range(part_count)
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


def _acls_to_copy(
    listed: Collection[Acl], is_linked: Callable[[str], bool], notes: list[str]
) -> list[Acl]:
    """Returns the ACLs to copy, sorted.

    An ACL that names one topic is skipped if the link does not copy that topic. An ACL that this
    cluster does not support is skipped too, and reported in `notes`. The link's own fences need not
    be skipped here, because the metadata service drops them.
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


async def _password_notes(source: Source) -> list[str]:
    """Returns a note that SCRAM passwords are not copied, because Kafka never reveals them."""
    try:
        # Both an empty list and null ask for all users. With null, Kafka fails to build its error
        # response if it denies the request.
        users = await source.ask(None, "describe_user_scram_credentials", users=())
    except InvalidRequestError:
        return []
    if users.error_code:
        return ["passwords of SCRAM users, if there are any"]
    return named("passwords of SCRAM users", [result.user for result in users.results])


async def _add_quotas(source: Source, reading: _Reading, request: pb.CopyAccessRequest) -> None:
    """Reads the source's quotas into `request`. A refusal by the source is recorded in `reading`."""
    try:
        rates = await _read_quotas(source, reading.notes)
        request.quotas.extend(quota_to_pb(key, rates[key]) for key in sorted(rates, key=repr))
        request.has_quotas = True
    except PermissionDeniedError as error:
        reading.missing_rights.append(f"quotas: {error.message}, or use --skip quotas")
    except InvalidRequestError as error:
        reading.notes.append(f"quotas: {error.message}")


async def _read_quotas(source: Source, notes: list[str]) -> dict[QuotaKey, float]:
    """Returns the source's client quotas, with each rate rounded up to a whole number.

    Quotas that this cluster does not support are skipped, and reported in `notes`.
    """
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
