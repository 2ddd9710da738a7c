"""The operations of `LinkService` on PostgreSQL. The service's `.proto` file lists their errors.

One manager at a time runs a link, under a lease. A `run` names the link and that manager, and an
operation that takes one fails if another manager has claimed the link since. The table `link_run`
holds the lease, the manager's last report, and the pending request for a promotion.

An argument named `sealed` is the link's encrypted login properties. It is unrelated to the seal of
a topic, which ends its copying.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from copy import deepcopy
from functools import partial
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.bounds.services import LINK_TOPICS, LINKS
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE, UNPROVEN
from aquifer_core.cluster_metadata.quotas import QuotaKey
from aquifer_core.config.withholding import Guard, withholding_brokers
from aquifer_core.errors import (
    AlreadyExistsError,
    ConcurrentUpdateError,
    ErrorReason,
    InvalidRequestError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.text.escaping import shell_arguments, shortened
from sqlalchemy import delete, func, insert, literal_column, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.new_partitions import (
    PartitionFactory,
    TopicDefaults,
)
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers
from aquifer_metadata.adapters.postgres.cluster.topics import SqlTopicStore
from aquifer_metadata.adapters.postgres.engine.change_signal import (
    CLUSTER,
    ChangeSignal,
    partition_signal,
)
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.links import access, clients, logs, protection, rows
from aquifer_metadata.adapters.postgres.links.guards import check_may_delete, check_may_link
from aquifer_metadata.adapters.postgres.links.topics import TopicFollowing
from aquifer_metadata.adapters.postgres.recovery.state import check_not_recovering
from aquifer_metadata.adapters.postgres.tables import link, link_run

_NAMED_ACLS: Final = 1_000
"""All of a link's ACLs might not fit a response."""
_NOW_MS: Final = literal_column(DATABASE_NOW_MS, link_run.c.claimed_ms.type)
_CLAIM: Final = text(f"""
INSERT INTO link_run AS r (name, owner, claimed_ms, reported_ms)
SELECT name, :owner, {DATABASE_NOW_MS}, {DATABASE_NOW_MS} FROM link ORDER BY name
ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, claimed_ms = excluded.claimed_ms
WHERE r.owner = excluded.owner OR abs(excluded.claimed_ms - r.claimed_ms) > {rows.HOLD_MS}
RETURNING name
""")


class SqlLinkStore:
    """Implements `LinkStore`. A link's own row changes only under the cluster's lock."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        topics: SqlTopicStore,
        defaults: TopicDefaults,
        *,
        clock: Clock,
        trace_id: Callable[[], str],
    ) -> None:
        self._database = database
        self._signal = signal
        self._topics = topics
        self._defaults = defaults
        self._clock = clock
        self._trace_id = trace_id

    async def create(self, new: pb.Link, sealed: bytes) -> None:
        """Stores a new link. Repeating the request changes nothing.

        A link normally has bootstrap servers. A link without them is a stand-in for a deleted link
        of the same name, and only serves to promote the topics that the deleted link left behind.
        A stand-in is refused if there are no such topics. A new link may replace a stand-in that
        has not promoted a topic yet.
        """

        async def work(changes: ClusterTransaction) -> None:
            connection = changes.connection
            names = set(await connection.scalars(select(link.c.name)))
            if new.name in names:
                stored = await rows.load_link(connection, new.name)
                if (stored.link, stored.sealed_properties) == (new, sealed):
                    return
                is_in_use = stored.link.bootstrap or stored.promoted
                if is_in_use:
                    raise AlreadyExistsError(
                        f"link {new.name!r} exists; change it with `aquifer link alter {shell_arguments(new.name)}`",
                        reason=ErrorReason.LINK_ALREADY_EXISTS,
                    )
            elif not new.bootstrap and not await rows.list_topics(connection, new.name):
                raise rows.no_such_link(new.name)
            await check_may_link(connection)
            if new.source_cluster_id == changes.cluster_id:
                raise InvalidRequestError("--source leads to this cluster; name the one to copy")
            LINKS.check(len(names | {new.name}))
            await rows.save_link(connection, pb.StoredLink(link=new, sealed_properties=sealed))
            # The link starts with no manager, no report and no request for a promotion.
            await connection.execute(delete(link_run).filter_by(name=new.name))
            await connection.execute(
                insert(link_run).values(name=new.name, owner="", claimed_ms=0, reported_ms=_NOW_MS)
            )
            await changes.finish(force=True)

        await self._change(work)

    async def replace(self, new: pb.Link, sealed: bytes | None, expected: pb.Link | None) -> None:
        """Replaces a link's definition with `new`. If `sealed` is None, the link keeps its login.

        Raises:
            InvalidRequestError: `new` names another source cluster.
            ConcurrentUpdateError: `expected` is given and differs from the stored definition.
        """

        async def work(changes: ClusterTransaction) -> None:
            stored = await rows.load_link(changes.connection, new.name)
            definition = stored.link
            if new.source_cluster_id != definition.source_cluster_id:
                raise InvalidRequestError(
                    f"link {new.name!r} follows cluster {definition.source_cluster_id}, not {new.source_cluster_id};"
                    " correct --source, or create another link"
                )
            is_outdated = expected is not None and expected != definition
            old_definition = deepcopy(definition)
            old_login = pb.Link(properties=definition.properties, key_id=definition.key_id)
            definition.CopyFrom(new)
            if sealed is None:
                definition.MergeFrom(old_login)
            else:
                stored.sealed_properties = sealed
            # In a retry, `expected` is outdated only because the first attempt succeeded. A retry
            # leaves the definition as it is, so a request that changes nothing is accepted.
            if is_outdated and definition != old_definition:
                raise ConcurrentUpdateError(
                    f"link {new.name!r} was changed meanwhile; repeat the command"
                )
            await rows.save_link(changes.connection, stored)
            await changes.finish(force=True)

        await self._change(work)

    async def statuses(self, name: str) -> list[tuple[pb.ListLinksResponse, int]]:
        """Returns the status of the link `name`, or of all links, each with the time of its last report.

        If `name` is empty, a last entry without a link lists any linked topics whose link is gone.
        """

        async def work(connection: AsyncConnection) -> list[tuple[pb.ListLinksResponse, int]]:
            topics = await rows.list_topics(connection, name)
            names = [name] if name else await connection.scalars(select(link.c.name))
            found = []
            links = [await rows.load_without_access(connection, key) for key in sorted(names)]
            for stored in links:
                query = select(link_run).filter_by(name=stored.link.name)
                run = (await connection.execute(query)).one_or_none()
                pending = await rows.load_promotion(connection, stored.link.name)
                report = None
                if run and run.report is not None:
                    report = pb.LinkReport.FromString(run.report)
                status = pb.ListLinksResponse(
                    fenced=stored.fenced,
                    requested=pending.topics if pending else (),
                    link=stored.link,
                    topics=topics.pop(stored.link.name, ()),
                    promoted=stored.promoted,
                    report=report,
                    now_ms=(await connection.execute(select(_NOW_MS))).scalar_one(),
                )
                found.append((status, run.reported_ms if run else 0))
            # The loop has taken each link's topics out of `topics`. The rest have no link.
            if topics and not name:
                orphans = [topic for of_link in topics.values() for topic in of_link]
                found.append((pb.ListLinksResponse(topics=orphans[: LINK_TOPICS.most]), 0))
            return found

        return await self._database.snapshot(work)

    async def delete(self, name: str, *, force: bool) -> pb.DeleteLinkResponse:
        """Deletes a link, its unpromoted topics, and the ACLs and quotas that go with it.

        Returns the names of the topics and the removed ACLs and quotas, with at most `_NAMED_ACLS`
        ACLs.
        """

        async def work(changes: ClusterTransaction) -> pb.DeleteLinkResponse:
            connection = changes.connection
            stored = await rows.load_link(connection, name)
            topics = (await rows.list_topics(connection, name)).get(name, [])
            await _lock_run(connection, name)
            await check_may_delete(connection, stored, topics, force=force)
            topic_ids = [KafkaUuid.parse(topic.topic_id) for topic in topics]
            await self._topics.delete_within(changes, (), topic_ids)
            removed = await access.release_access(connection, stored, [one.name for one in topics])
            if removed is not None:
                del removed.removed_acls[_NAMED_ACLS:]
            for table in (link, link_run):
                await connection.execute(delete(table).filter_by(name=name))
            await changes.finish(force=True)
            return pb.DeleteLinkResponse(topics=[topic.name for topic in topics], access=removed)

        return await self._change(work)

    async def promote(self, name: str, promotion: pb.Promotion, *, withdraw: bool) -> None:
        """Records, renews or withdraws the request for a promotion, which the link's manager carries out.

        A link has at most one pending request. A request with another id replaces the pending
        request only if the new request is more urgent. A withdrawal with another id does nothing.
        """

        async def work(connection: AsyncConnection) -> None:
            stored = await rows.load_without_access(connection, name)
            topics = (await rows.list_topics(connection, name)).get(name, [])
            if not withdraw:
                _check_promotion(name, promotion, topics, stored.promoted)
            await _lock_run(connection, name)
            pending = await rows.load_promotion(connection, name)
            if pending is not None and pending.id != promotion.id:
                if withdraw:
                    return
                if _urgency(promotion) <= _urgency(pending):
                    raise ConcurrentUpdateError(
                        f"another promotion of link {name!r} is waiting; let it end, and repeat"
                    )
            request = None if withdraw else promotion.SerializeToString()
            await connection.execute(
                update(link_run)
                .filter_by(name=name)
                .values(promotion=request, requested_ms=_NOW_MS)
            )

        await self._database.write(work)

    async def record_fences(
        self, name: str, added: Collection[str], lifted: Collection[str]
    ) -> None:
        """Updates the link's list of the topics that may have a fence at the source.

        The topics in `added` join the list. Those in `lifted`, and all promoted topics, leave it.
        """

        async def work(changes: ClusterTransaction) -> None:
            stored = await rows.load_link(changes.connection, name)
            gone = {*lifted, *(topic.name for topic in stored.promoted)}
            if (fenced := sorted({*stored.fenced, *added} - gone)) != list(stored.fenced):
                LINK_TOPICS.check(len(fenced))
                stored.fenced[:] = fenced
                await rows.save_link(changes.connection, stored)
                await changes.finish(force=True)

        await self._change(work)

    async def copied_offsets(
        self, name: str, *, with_shares: bool
    ) -> AsyncIterator[Sequence[pb.CopiedOffset]]:
        """Yields pages of the group offsets that a link has copied, then optionally those of share groups."""

        async def read_names(connection: AsyncConnection) -> dict[str, str]:
            await rows.load_without_access(connection, name)  # Raises if there is no such link.
            topics = (await rows.list_topics(connection, name)).get(name, [])
            return {topic.topic_id: topic.name for topic in topics}

        names = await self._database.read(read_names)
        page_readers = (
            [clients.copied_page, clients.share_page] if with_shares else [clients.copied_page]
        )
        for read in page_readers:
            last = None
            while page := await self._database.read(partial(read, topics=names, after=last)):
                yield page
                last = page[-1]

    async def count_expiring(self, topics: Sequence[pb.TopicRetention]) -> dict[str, int]:
        return await self._database.read(partial(logs.count_expiring, topics=topics))

    async def claim(self, owner: str) -> list[str]:
        """Renews the manager's leases, takes over the expired ones, and returns the names of its links."""
        if not await self._database.scalar(select(func.count()).select_from(link)):
            return []

        async def work(connection: AsyncConnection) -> list[str]:
            await check_not_recovering(connection)
            return list(await connection.scalars(_CLAIM, {"owner": owner}))

        return await self._database.write(work)

    async def release(self, owner: str) -> None:
        await self._database.execute(update(link_run).filter_by(owner=owner).values(claimed_ms=0))

    async def read_state(self, run: pb.LinkRun, version: int) -> pb.SyncLinkResponse:
        """Returns what the manager needs to run the link.

        `version` is the cluster version of the manager's last response, or 0 in its first call. The
        link and its topics are included only if the version has changed, and the stored report only
        in the first call.
        """

        async def work(connection: AsyncConnection) -> pb.SyncLinkResponse:
            await rows.check_owner(connection, run)
            response = pb.SyncLinkResponse(
                version=await change_log.current_version(connection),
                promotion=await rows.load_promotion(connection, run.name),
            )
            if response.version != version:
                stored = await rows.load_without_access(connection, run.name)
                response.link.CopyFrom(stored.link)
                response.sealed_properties = stored.sealed_properties
                response.promoted.extend(stored.promoted)
                response.fenced.extend(stored.fenced)
                # The brokers' features say how this cluster treats a topic that the source protects
                # with ACLs. A broker may deny whatever no ACL allows (`enforces_acls`), do so for
                # protected topics (`guards_protected`), or withhold them from every client.
                brokers = await load_brokers(connection)
                response.enforces_acls = any(
                    ENFORCED_ACLS_FEATURE in one.features for one in brokers
                )
                response.guards_protected = any(
                    one.alive and Guard.ACLS in one.features for one in brokers
                )
                response.withholding_brokers.extend(withholding_brokers(brokers))
                response.topics.extend(
                    (await rows.list_topics(connection, run.name)).get(run.name, ())
                )
            if not version:
                query = select(link_run.c.report).filter_by(name=run.name)
                response.report.ParseFromString(await connection.scalar(query) or b"")
            return response

        return await self._database.snapshot(work)

    async def store_report(self, run: pb.LinkRun, report: pb.LinkReport) -> None:
        await self._database.execute(
            update(link_run)
            .filter_by(name=run.name, owner=run.owner)
            .values(report=report.SerializeToString(), reported_ms=_NOW_MS)
        )

    async def release_open_copies(self) -> None:
        async def work(changes: ClusterTransaction) -> None:
            await protection.release_open_copies(changes)
            await changes.finish()

        if await self._database.rows(protection.OPEN_COPIES):
            await self._change(work)

    async def follow(
        self, run: pb.LinkRun, topics: Sequence[pb.FollowedTopic], is_protected: Mapping[str, bool]
    ) -> dict[str, str]:
        """Creates or updates linked topics to match the source's, and returns why some were refused, by name.

        `is_protected` says, by topic name, whether the source restricts access with ACLs.
        """

        async def work(changes: ClusterTransaction, stored: pb.StoredLink) -> dict[str, str]:
            factory = PartitionFactory(self._defaults)
            await protection.protect_copies(changes, stored, is_protected)
            following = TopicFollowing(changes, stored, self._topics, factory, is_protected)
            problems = await following.follow(topics)
            await changes.finish()
            return problems

        return await self._change_as(run, work, rows.load_without_access)

    async def raise_start(self, run: pb.LinkRun, where: TopicIdPartition, offset: int) -> None:
        async def work(connection: AsyncConnection) -> None:
            await rows.check_owner(connection, run)
            await logs.raise_start(connection, run.name, where, offset, self._origin())

        await self._database.write(work)
        self._signal.changed(partition_signal(where))

    async def finish(
        self, run: pb.LinkRun, updates: Sequence[RemoteLogSegmentMetadataUpdate]
    ) -> None:
        async def work(connection: AsyncConnection) -> None:
            await rows.check_owner(connection, run)
            await logs.finish_segments(connection, run.name, updates, self._origin())

        await self._database.write(work)
        for change in updates:
            self._signal.changed(partition_signal(change.segment_id.topic_id_partition))

    async def client_settings(
        self, request: pb.ReadClientSettingsRequest
    ) -> pb.ReadClientSettingsResponse:
        return await self._database.snapshot(partial(clients.read_settings, request=request))

    async def copy_offsets(
        self, run: pb.LinkRun, offsets: Sequence[pb.CopiedOffset]
    ) -> pb.CopyGroupOffsetsResponse:
        async def work(connection: AsyncConnection) -> pb.CopyGroupOffsetsResponse:
            await _lock_run(connection, run.name)
            await rows.check_owner(connection, run)
            return await clients.copy_offsets(connection, offsets)

        return await self._database.write(work)

    async def copy_access(
        self,
        run: pb.LinkRun,
        acls: Collection[Acl] | None,
        quotas: Mapping[QuotaKey, float] | None,
        is_covered: Callable[[Acl], bool],
    ) -> pb.CopyAccessResponse:
        """Brings this cluster's ACLs and quotas in line with the source's, and returns what has changed.

        An argument that is None leaves the ACLs or quotas unchanged. `is_covered` says which ACLs
        this request is about; no others are removed.
        """

        async def work(changes: ClusterTransaction, stored: pb.StoredLink) -> pb.CopyAccessResponse:
            changed = await access.copy_access(changes.connection, stored, acls, quotas, is_covered)
            if changed.added_acls or changed.removed_acls or changed.quotas:
                await rows.save_link(changes.connection, stored)
                await changes.finish(force=True)
            return changed

        return await self._change_as(run, work)

    async def seal(
        self, run: pb.LinkRun, promotion_id: str, topics: Sequence[pb.FinalTopic]
    ) -> None:
        """Ends the copying of `topics` and hands their logs over to the journal, for a pending promotion.

        Raises:
            ConcurrentUpdateError: `promotion_id` is not the pending request, the request asks for
                no seal, or one of its topics could not be sealed.
        """

        async def work(changes: ClusterTransaction, stored: pb.StoredLink) -> None:
            await _lock_run(changes.connection, run.name)
            pending = await rows.load_promotion(changes.connection, run.name)
            # A request that `is_holding` only keeps other promotions out, and a dry run has no
            # `topics`. Neither asks for a seal.
            if (
                pending is None
                or pending.id != promotion_id
                or pending.is_holding
                or not pending.topics
            ):
                raise ConcurrentUpdateError("the promotion is no longer requested")
            # A seal needs to know whether the source protects each topic with ACLs. Topics that
            # 0.7.0 stored lack that config, so the evidently unprotected ones get it first.
            await protection.release_open_copies(changes)
            await logs.seal_topics(changes, stored, topics, is_forced=pending.force)
            if missing := set(pending.topics) - {topic.name for topic in stored.promoted}:
                raise ConcurrentUpdateError(f"the link has no copy of {shortened(min(missing))!r}")
            await rows.save_link(changes.connection, stored)
            await changes.finish()

        await self._change_as(run, work)

    async def open(self, run: pb.LinkRun, topic_ids: Sequence[str]) -> None:
        async def work(changes: ClusterTransaction, stored: pb.StoredLink) -> None:
            await logs.open_topics(changes, stored, topic_ids)
            await changes.finish()

        await self._change_as(run, work)

    def _origin(self) -> dict[str, object]:
        """Returns the trace id and the time that the segment history records with a change."""
        return {"trace_id": self._trace_id(), "now_ms": self._clock.now_ms()}

    async def _change[T](self, work: Callable[[ClusterTransaction], Awaitable[T]]) -> T:
        """Runs `work` in a transaction under the cluster's lock, and then signals a cluster change.

        Fails while the database is being recovered.
        """

        async def locked(connection: AsyncConnection) -> T:
            changes = await change_log.begin(connection)
            await check_not_recovering(connection)
            return await work(changes)

        result = await self._database.write_contended(locked)
        self._signal.changed(CLUSTER)
        return result

    async def _change_as[T](
        self,
        run: pb.LinkRun,
        work: Callable[[ClusterTransaction, pb.StoredLink], Awaitable[T]],
        load: Callable[[AsyncConnection, str], Awaitable[pb.StoredLink]] = rows.load_link,
    ) -> T:
        """Runs `work` under the cluster's lock with the link that `load` reads, if `run`'s manager owns it."""

        async def owned(changes: ClusterTransaction) -> T:
            await rows.check_owner(changes.connection, run)
            return await work(changes, await load(changes.connection, run.name))

        return await self._change(owned)


def _check_promotion(
    name: str,
    promotion: pb.Promotion,
    linked: Collection[pb.LinkedTopic],
    promoted: Collection[pb.PromotedTopic],
) -> None:
    """Raises `InvalidRequestError` unless the link `name` may carry out a promotion.

    The link must have each topic that the request names for sealing (`topics`) or for a dry run
    (`reviewed_topics`). Sealing also needs `force`, or an assurance that producers have stopped.
    """
    known = {topic.name for topic in linked} | {topic.name for topic in promoted}
    if unknown := {*promotion.topics, *promotion.reviewed_topics} - known:
        raise InvalidRequestError(
            f"link {name!r} has no copy of {shortened(min(unknown))!r}; see "
            f"`aquifer link status {shell_arguments(name)}`"
        )
    if promotion.is_holding:  # The request only keeps other promotions out, and seals nothing.
        return
    unsealed = {topic.name for topic in linked if not topic.sealed}
    may_seal = promotion.force or promotion.expects_no_writes
    if not may_seal and unsealed.intersection(promotion.topics):
        raise InvalidRequestError(UNPROVEN)


def _urgency(request: pb.Promotion) -> tuple[bool, bool]:
    """Ranks a request: one that only catches up is lowest, then a dry run, then a real promotion."""
    return bool(request.topics), not request.only_copies


async def _lock_run(connection: AsyncConnection, name: str) -> None:
    """Locks the link's row of `link_run` until the transaction ends.

    The lock serializes a seal with the withdrawal of its request, and with the copying of group
    offsets.
    """
    await connection.execute(select(link_run.c.name).filter_by(name=name).with_for_update())
