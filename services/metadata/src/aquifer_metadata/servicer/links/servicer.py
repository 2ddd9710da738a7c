"""Serves `LinkService`, for links that copy topics from a source cluster.

A manager runs each link, and a `run` names the link and that manager. A promotion *seals* a topic,
which ends the copying, and then *opens* it for writes. *Sealed properties* are unrelated: they are
the link's encrypted login. An *open copy* is a topic that a link has copied without a login and
without finding an ACL.
"""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import Final, Protocol

from aquifer.common.v1.segment_pb2 import RemoteLogSegmentMetadataUpdate as SegmentUpdate
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer.metadata.v1.link_service_pb2_grpc import LinkServiceServicer
from aquifer_core.bounds.services import LINK_DEFINITION, LINK_TOPICS, SEGMENT_CHANGES
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.links import PLAIN_PROPERTIES, SKIPPABLE, LinkPatterns, part_of
from aquifer_core.cluster_metadata.quotas import QuotaKey
from aquifer_core.cluster_metadata.topology import topic_name_problem
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shortened
from aquifer_rpc.convert import segment_update_from_pb, tip_from_pb, uuid_from_pb
from aquifer_rpc.convert.access import acl_from_pb, quota_key_from_pb
from aquifer_rpc.convert.health import finding_to_pb

from aquifer_metadata.domain.topic_names import check_topic_name
from aquifer_metadata.servicer.kafka_cluster_servicer import checked_cluster_id
from aquifer_metadata.servicer.links.findings import link_findings, promotion_state
from aquifer_metadata.servicer.links.gauges import LinkGauges

_OFFSETS_PER_MESSAGE: Final = 100
"""They fit even with the longest group ids."""
_MAX_EPOCH: Final = 1 << 30
_MAX_DELAY_MS: Final = 24 * 3_600_000


class LinkStore(Protocol):
    """The operations behind `LinkService`, whose contract documents them.

    Links have no other values than their messages.
    """

    async def create(self, new: pb.Link, sealed: bytes) -> None:
        """Stores a new link with its sealed properties."""

    async def replace(self, new: pb.Link, sealed: bytes | None, expected: pb.Link | None) -> None:
        """Replaces a link's definition. If `expected` is given, the stored definition must equal it.

        If `sealed` is None, the sealed properties stay.
        """

    async def statuses(self, name: str) -> list[tuple[pb.ListLinksResponse, int]]:
        """Describes one link or all, without findings, each with the time of its last report."""

    async def delete(self, name: str, *, force: bool) -> pb.DeleteLinkResponse:
        """Deletes a link."""

    async def promote(self, name: str, promotion: pb.Promotion, *, withdraw: bool) -> None:
        """Records, renews or withdraws the request for a promotion."""

    async def record_fences(
        self, name: str, added: Collection[str], lifted: Collection[str]
    ) -> None:
        """Changes the list of the topics that may have a fence at the source."""

    def copied_offsets(
        self, name: str, *, with_shares: bool
    ) -> AsyncIterator[Sequence[pb.CopiedOffset]]:
        """Yields pages of the group offsets that a link has stored."""

    async def count_expiring(self, topics: Sequence[pb.TopicRetention]) -> dict[str, int]:
        """Counts the offsets that retention would delete now, by topic id."""

    async def claim(self, owner: str) -> list[str]:
        """Renews and takes leases, and returns the names of the owner's links."""

    async def release(self, owner: str) -> None:
        """Ends an owner's leases."""

    async def read_state(self, run: pb.LinkRun, version: int) -> pb.SyncLinkResponse:
        """Reads what the link's manager has to do."""

    async def store_report(self, run: pb.LinkRun, report: pb.LinkReport) -> None:
        """Stores a report, unless its manager has lost the link."""

    async def release_open_copies(self) -> None:
        """Marks the open copies as unprotected, so that brokers serve them.

        Stored by 0.7.0: such copies without a mark.
        """

    async def follow(
        self, run: pb.LinkRun, topics: Sequence[pb.FollowedTopic], is_protected: Mapping[str, bool]
    ) -> dict[str, str]:
        """Creates, changes and protects linked topics, and returns why some were refused."""

    async def raise_start(self, run: pb.LinkRun, where: TopicIdPartition, offset: int) -> None:
        """Raises a log's start."""

    async def finish(
        self, run: pb.LinkRun, updates: Sequence[RemoteLogSegmentMetadataUpdate]
    ) -> None:
        """Finishes the next segments of different logs."""

    async def client_settings(
        self, request: pb.ReadClientSettingsRequest
    ) -> pb.ReadClientSettingsResponse:
        """Reads the settings that a link's clients will meet."""

    async def copy_offsets(
        self, run: pb.LinkRun, offsets: Sequence[pb.CopiedOffset]
    ) -> pb.CopyGroupOffsetsResponse:
        """Stores the source's group offsets."""

    async def copy_access(
        self,
        run: pb.LinkRun,
        acls: Collection[Acl] | None,
        quotas: Mapping[QuotaKey, float] | None,
        is_covered: Callable[[Acl], bool],
    ) -> pb.CopyAccessResponse:
        """Makes this cluster's ACLs and quotas follow the source's.

        None leaves the ACLs or the quotas as they are. Only ACLs for which `is_covered` is true can
        be removed.
        """

    async def seal(
        self, run: pb.LinkRun, promotion_id: str, topics: Sequence[pb.FinalTopic]
    ) -> None:
        """Hands topics over to the journal."""

    async def open(self, run: pb.LinkRun, topic_ids: Sequence[str]) -> None:
        """Makes sealed topics writable."""


class LinkServicer(LinkServiceServicer):
    """Checks the requests for `LinkStore`, and adds the findings."""

    def __init__(self, store: LinkStore) -> None:
        self._store = store
        self._gauges: LinkGauges | None = None

    async def record_findings(self) -> None:
        """Updates the gauges of the links' findings and lag, even while no manager runs.

        It does nothing until the first link exists. From then on it also marks open copies as
        unprotected, so that brokers serve them. That is repeated because a rebuild or a restore
        from the trash can bring back an unmarked copy at any time.
        """
        statuses = await self._store.statuses("")  # The empty name selects all links.
        if statuses or self._gauges:
            self._gauges = self._gauges or LinkGauges()
            self._gauges.record(statuses)
            await self._store.release_open_copies()

    async def PutLink(self, request: pb.PutLinkRequest, context: object) -> pb.PutLinkResponse:
        """Creates a link, or replaces its definition.

        With `without_source`, it creates a link that copies nothing, for the existing copies that
        have this link's name.
        """
        LINK_DEFINITION.check(request.ByteSize())
        if request.without_source:
            _check_name(request.link.name)
            await self._store.create(pb.Link(name=request.link.name, skipped=SKIPPABLE), b"")
            return pb.PutLinkResponse()
        _check_link(request.link)
        sealed = request.sealed_properties
        if request.replace:
            expected = request.expected if request.HasField("expected") else None
            await self._store.replace(
                request.link, None if request.keep_properties else sealed, expected
            )
        else:
            await self._store.create(request.link, sealed)
        return pb.PutLinkResponse()

    async def ListLinks(
        self, request: pb.ListLinksRequest, context: object
    ) -> AsyncIterator[pb.ListLinksResponse]:
        for status, reported_ms in await self._store.statuses(request.name):
            status.findings.extend(map(finding_to_pb, link_findings(status, reported_ms)))
            yield status

    async def DeleteLink(
        self, request: pb.DeleteLinkRequest, context: object
    ) -> pb.DeleteLinkResponse:
        return await self._store.delete(request.name, force=request.force)

    async def PromoteLink(
        self, request: pb.PromoteLinkRequest, context: object
    ) -> pb.PromoteLinkResponse:
        """Records, renews or withdraws the request for a promotion, and returns the promotion's state.

        A request names either `topics` to promote, or `reviewed_topics` for a dry run, but not
        both.
        """
        promotion = request.promotion
        has_exactly_one_list = bool(promotion.topics) != bool(promotion.reviewed_topics)
        if not (request.name and promotion.id and has_exactly_one_list):
            raise InvalidRequestError(
                "a promotion needs a link, an id, and topics to promote or to review"
            )
        LINK_TOPICS.check(len(promotion.topics) + len(promotion.reviewed_topics))
        await self._store.promote(request.name, promotion, withdraw=request.withdraw)
        [(status, _)] = await self._store.statuses(request.name)
        return promotion_state(status, promotion)

    async def RecordFences(
        self, request: pb.RecordFencesRequest, context: object
    ) -> pb.RecordFencesResponse:
        """Updates the list of the topics whose writes a promotion may have denied at the source."""
        LINK_TOPICS.check(len(request.added))
        for name in request.added:
            check_topic_name(name)
        await self._store.record_fences(request.name, request.added, request.lifted)
        return pb.RecordFencesResponse()

    async def ListCopiedOffsets(
        self, request: pb.ListCopiedOffsetsRequest, context: object
    ) -> AsyncIterator[pb.ListCopiedOffsetsResponse]:
        async for page in self._store.copied_offsets(request.name, with_shares=request.with_shares):
            for start in range(0, len(page), _OFFSETS_PER_MESSAGE):
                yield pb.ListCopiedOffsetsResponse(
                    offsets=page[start : start + _OFFSETS_PER_MESSAGE]
                )

    async def CountExpiringOffsets(
        self, request: pb.CountExpiringOffsetsRequest, context: object
    ) -> pb.CountExpiringOffsetsResponse:
        """Counts, by topic id, the offsets that the given retention would delete at once."""
        LINK_TOPICS.check(len(request.topics))
        for topic in request.topics:
            uuid_from_pb(topic.topic_id, "topic_id")
        return pb.CountExpiringOffsetsResponse(
            offsets=await self._store.count_expiring(request.topics)
        )

    async def ClaimLinks(
        self, request: pb.ClaimLinksRequest, context: object
    ) -> pb.ClaimLinksResponse:
        """Returns the links that a manager is to run, or ends its leases if it is stopping."""
        owner = str(uuid_from_pb(request.owner, "owner"))
        if request.stopping:
            await self._store.release(owner)
            return pb.ClaimLinksResponse()
        return pb.ClaimLinksResponse(names=await self._store.claim(owner))

    async def SyncLink(self, request: pb.SyncLinkRequest, context: object) -> pb.SyncLinkResponse:
        if not request.version:  # This is the manager's first call.
            await self._store.release_open_copies()
        state = await self._store.read_state(run := _checked(request.run), request.version)
        # A report arrives one round after it was made. Meanwhile, the link may have been altered,
        # or replaced by a new link of the same name.
        can_compare = request.HasField("reported_link") and state.HasField("link")
        is_outdated = can_compare and request.reported_link != state.link
        if request.HasField("report") and not is_outdated:
            await self._store.store_report(run, request.report)
        return state

    async def FollowTopics(
        self, request: pb.FollowTopicsRequest, context: object
    ) -> pb.FollowTopicsResponse:
        """Creates or updates linked topics to match the source's, and returns why some were refused."""
        LINK_TOPICS.check(len(request.topics))
        LINK_TOPICS.check(len(request.is_protected))
        for topic in request.topics:
            uuid_from_pb(topic.source_topic_id, "source_topic_id")
            if not 0 <= topic.leader_epoch < _MAX_EPOCH:
                raise InvalidRequestError(f"{shortened(topic.name)!r} has an invalid leader epoch")
        problems = await self._store.follow(
            _checked(request.run), request.topics, request.is_protected
        )
        return pb.FollowTopicsResponse(problems=problems)

    async def ExtendLinkedLog(
        self, request: pb.ExtendLinkedLogRequest, context: object
    ) -> pb.ExtendLinkedLogResponse:
        """Finishes the next segment of a linked log or, without a segment, raises the log's start."""
        partition = tip_from_pb(request.topic_id_partition)
        if not request.HasField("finished"):
            await self._store.raise_start(
                _checked(request.run), partition, request.log_start_offset
            )
            return pb.ExtendLinkedLogResponse()
        [update] = _finishing_updates([request.finished])
        if update.segment_id.topic_id_partition != partition:
            raise InvalidRequestError(f"the update does not finish a segment of {partition}")
        await self._store.finish(_checked(request.run), [update])
        return pb.ExtendLinkedLogResponse()

    async def FinishLinkedSegments(
        self, request: pb.FinishLinkedSegmentsRequest, context: object
    ) -> pb.FinishLinkedSegmentsResponse:
        await self._store.finish(_checked(request.run), _finishing_updates(request.finished))
        return pb.FinishLinkedSegmentsResponse()

    async def ReadClientSettings(
        self, request: pb.ReadClientSettingsRequest, context: object
    ) -> pb.ReadClientSettingsResponse:
        LINK_TOPICS.check(len(request.group_ids))
        if request.link:
            _check_name(request.link)
        return await self._store.client_settings(request)

    async def CopyGroupOffsets(
        self, request: pb.CopyGroupOffsetsRequest, context: object
    ) -> pb.CopyGroupOffsetsResponse:
        """Stores the source's group offsets. Of duplicates in the request, the last one counts."""
        latest = {
            (row.group_id, row.topic_id, row.partition, row.is_share): row
            for row in request.offsets
        }
        return await self._store.copy_offsets(_checked(request.run), list(latest.values()))

    async def CopyAccess(
        self, request: pb.CopyAccessRequest, context: object
    ) -> pb.CopyAccessResponse:
        """Makes this cluster's ACLs and quotas follow the source's.

        The caller may divide the ACLs by a hash into `acl_parts` parts, and send one request for
        each. A request then lists only the ACLs of the part `acl_part`, so only ACLs of that part
        are removed when they are absent from it.
        """
        acls = set(map(acl_from_pb, request.acls))
        quotas = {quota_key_from_pb(quota): quota.bytes_per_second for quota in request.quotas}
        for entry in acls:
            entry.validate()
        for key, bytes_per_s in quotas.items():
            key.validate(bytes_per_s)
        return await self._store.copy_access(
            _checked(request.run),
            acls if request.has_acls else None,
            quotas if request.has_quotas else None,
            lambda entry: part_of(entry, request.acl_parts) == request.acl_part,
        )

    async def SealLinkedTopics(
        self, request: pb.SealLinkedTopicsRequest, context: object
    ) -> pb.SealLinkedTopicsResponse:
        await self._store.seal(_checked(request.run), request.promotion_id, request.topics)
        return pb.SealLinkedTopicsResponse()

    async def OpenLinkedTopics(
        self, request: pb.OpenLinkedTopicsRequest, context: object
    ) -> pb.OpenLinkedTopicsResponse:
        await self._store.open(_checked(request.run), request.topic_ids)
        return pb.OpenLinkedTopicsResponse()


def _finishing_updates(given: Sequence[SegmentUpdate]) -> list[RemoteLogSegmentMetadataUpdate]:
    """Converts segment updates. Each must finish a copy, and no two may share a partition."""
    SEGMENT_CHANGES.check(len(given))
    updates = [segment_update_from_pb(update, "finished") for update in given]
    partitions = {update.segment_id.topic_id_partition for update in updates}
    all_finish = all(
        update.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED for update in updates
    )
    if len(partitions) < len(updates) or not all_finish:
        raise InvalidRequestError("each update must finish a segment, of a partition of its own")
    return updates


def _checked(run: pb.LinkRun) -> pb.LinkRun:
    _check_name(run.name)
    uuid_from_pb(run.owner, "run.owner")
    return run


def _check_name(name: str) -> None:
    if problem := topic_name_problem(name):
        raise InvalidRequestError(f"link name {shortened(name)!r} {problem}")


def _check_link(link: pb.Link) -> None:
    """Raises `InvalidRequestError` for an invalid link definition.

    Most messages name the option of the `aquifer link` command that is wrong.
    """
    _check_name(link.name)
    checked_cluster_id(link.source_cluster_id)
    LinkPatterns(link.topics, link.excluded_topics, link.groups)  # Raises for an invalid pattern.
    hosts = [address.host for address in link.bootstrap]
    texts = [link.topics, link.excluded_topics, link.groups, link.key_id]
    texts += [*hosts, *link.properties.values()]
    for is_valid, rule in (
        (link.topics, "--topics must not be empty"),
        (all("\0" not in text for text in texts), "no value may contain NUL"),
        (
            hosts and all(row.host and 0 < row.port < 1 << 16 for row in link.bootstrap),
            "--source takes a list of host:port",
        ),
        (link.max_bytes_per_second >= 0, "--rate must not be negative"),
        (0 <= link.delay_ms <= _MAX_DELAY_MS, "--delay must be at most a day"),
        (set(link.skipped) <= set(SKIPPABLE), f"--skip takes {', '.join(SKIPPABLE)}"),
        (link.properties.keys() <= PLAIN_PROPERTIES, "a login with a secret must be sealed"),
    ):
        if not is_valid:
            raise InvalidRequestError(f"link {link.name!r} is not valid: {rule}")
