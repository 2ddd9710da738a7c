"""Chooses a cluster manifest and has the metadata service restore it."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, field

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery_pb2
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.metadata.v1.remote_store_service_pb2 import DescribeOwnerRequest
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifest_pb2
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceStub
from aquifer.storage.v1.wal_storage_service_pb2 import ScanWalFilesRequest
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceStub
from aquifer_core.cluster_metadata.recovery import join_manifest, split_manifest
from aquifer_core.errors import AquiferError, CorruptDataError, InvalidRequestError
from aquifer_core.journal.logs import wal_namespace
from aquifer_rpc.client.calls import call_upload

from aquifer_admin.recovery.ownership import Ownership, choose_cluster, classify
from aquifer_admin.recovery.rebuild_plan import by_partition
from aquifer_admin.recovery.rebuilding import Holdings
from aquifer_admin.services.connection import Peer, Role, Session, is_unsupported

_MIN_TIMEOUT_S = 300.0


@dataclass(slots=True, kw_only=True)
class ClusterRestore:
    """A restore that passed its dry run.

    Attributes:
        written_ms: When the manifest was written; None if there is no readable one.
        corrupt: Sequence numbers of newer manifests that could not be read.
        ownership: Of each topic id that has segments in the store.
        read_only: The storage service is, so this is a rehearsal.
    """

    options: recovery_pb2.RestoreClusterRequest
    result: recovery_pb2.RestoreClusterResponse = field(init=False)
    data: bytes = b""
    written_ms: int | None = None
    corrupt: list[int] = field(default_factory=list)
    ownership: dict[str, Ownership] = field(default_factory=dict)
    read_only: bool = False
    _later_pages: list[recovery_pb2.RestoreClusterResponse] = field(
        default_factory=list, init=False
    )

    def without_foreign(
        self, segments: Sequence[segment_pb2.StoredSegment]
    ) -> list[segment_pb2.StoredSegment]:
        """The segments that are not known to be another cluster's."""
        return [
            each
            for each in segments
            if self.ownership.get(each.metadata.segment_id.topic_id_partition.topic_id)
            is not Ownership.FOREIGN
        ]

    async def require_stopped(self, session: Session) -> None:
        """Returns once the cluster is known not to run on another database.

        Raises:
            PreconditionError: It does.
        """
        state = await describe_recovery(session.peer(Role.METADATA))
        # With brokers on this database the restore itself is refused, and names them.
        if not self.result.cluster_id or (state is not None and state.live_brokers):
            return
        storage = session.peer(Role.STORAGE)
        method = ClusterManifestServiceStub(storage.channel).AwaitClusterStopped
        request = manifest_pb2.AwaitClusterStoppedRequest(cluster_id=self.result.cluster_id)
        with _unless_unsupported():
            stopped = await storage.ask(method, request, timeout_s=_MIN_TIMEOUT_S)
            self.options.owner_version = stopped.owner_version

    async def take_over(self, session: Session) -> None:
        """Restores the cluster and makes this database its owner.

        Raises:
            PreconditionError: The cluster is running.
        """
        await self.require_stopped(session)
        self.options.caller_claims = True
        await self.run(session.peer(Role.METADATA), dry_run=False)
        if self.result.cluster_id and self.result.version:
            storage = session.peer(Role.STORAGE)
            request = manifest_pb2.ClaimClusterRequest(
                cluster_id=self.result.cluster_id, version=self.result.version
            )
            with _unless_unsupported():
                await storage.ask(
                    ClusterManifestServiceStub(storage.channel).ClaimCluster, request, once=True
                )

    async def run(self, peer: Peer, *, dry_run: bool) -> None:
        """Sends the restore and keeps its result. Topics beyond the first page are those of the last dry run."""
        self.options.dry_run = dry_run
        result = page = await self._send(peer, first_topic=0)
        if dry_run:
            self._later_pages.clear()
            while page.next_topic:
                page = await self._send(peer, first_topic=page.next_topic)
                self._later_pages.append(page)
        for page in self._later_pages:
            result.topics.extend(page.topics)
            result.topic_ids.extend(page.topic_ids)
            result.dropped_topics.extend(page.dropped_topics)
            result.retention_ms.update(page.retention_ms)
            result.known_logs.extend(page.known_logs)
            result.excluded_topic_ids.extend(page.excluded_topic_ids)
        self.result = result

    async def _send(self, peer: Peer, *, first_topic: int) -> recovery_pb2.RestoreClusterResponse:
        self.options.first_topic = first_topic

        async def requests() -> AsyncIterator[recovery_pb2.RestoreClusterRequest]:
            yield self.options
            for part in split_manifest(self.data):
                yield recovery_pb2.RestoreClusterRequest(data=part)

        method = ClusterRecoveryServiceStub(peer.channel).RestoreCluster
        try:
            result: recovery_pb2.RestoreClusterResponse = await call_upload(
                method, requests(), deadline_s=max(peer.timeout_s, _MIN_TIMEOUT_S)
            )
        except AquiferError as error:
            raise peer.located(error) from error
        return result


async def describe_recovery(peer: Peer) -> recovery_pb2.DescribeRecoveryResponse | None:
    """Returns the state of recovery, or None if the metadata service predates it."""
    stub = ClusterRecoveryServiceStub(peer.channel)
    try:
        return await peer.ask(stub.DescribeRecovery, recovery_pb2.DescribeRecoveryRequest())
    except AquiferError as error:
        if is_unsupported(error):
            return None
        raise


async def _is_running(peer: Peer) -> bool:
    stub = RemoteStoreServiceStub(peer.channel)
    with _unless_unsupported():
        return (await peer.ask(stub.DescribeOwner, DescribeOwnerRequest())).running
    return False


async def find_manifests(
    peer: Peer, *, current_id: str, wanted_id: str | None
) -> list[manifest_pb2.StoredManifest] | None:
    """Lists the manifests of the cluster to restore, newest first; None if the storage service predates them.

    Raises:
        InvalidRequestError: The cluster is ambiguous, or `wanted_id` has no manifest.
    """
    listing = await list_clusters(peer)
    if listing is None:
        return None
    chosen = choose_cluster(listing, {}, current_id=current_id, wanted_id=wanted_id)
    return [each for each in listing.manifests if each.cluster_id == chosen]


async def list_clusters(peer: Peer) -> manifest_pb2.ListManifestsResponse | None:
    """Lists the manifests and owner records of all clusters; None if the storage service predates manifests."""
    stub = ClusterManifestServiceStub(peer.channel)
    try:
        return await peer.ask(
            stub.ListManifests, manifest_pb2.ListManifestsRequest(with_owners=True)
        )
    except AquiferError as error:
        if is_unsupported(error):
            return None
        raise


async def await_newer_manifest(
    session: Session, state: recovery_pb2.DescribeRecoveryResponse
) -> bool:
    """Whether the store gets a manifest that was exported after `state` within a few seconds."""
    with suppress(AquiferError):
        for _ in range(20):
            listing = await list_clusters(session.peer(Role.STORAGE))
            if listing is None or listing.read_only:
                break
            if any(
                each.cluster_id == state.cluster_id and each.sequence > state.manifest_sequence
                for each in listing.manifests
            ):
                return True
            await asyncio.sleep(0.25)
    return False


async def plan_own_restore(
    session: Session,
    holdings: Holdings,
    *,
    current_id: str,
    wanted_id: str | None,
    brokers: Sequence[int],
) -> ClusterRestore | None:
    """Chooses the cluster, tells its topics from others, and dry-runs its restore.

    Returns None if only segments can be restored: the database serves Apache Kafka, or the storage service predates manifests.
    `current_id` is the database's cluster id while its brokers run, and otherwise empty.
    """
    listing = await list_clusters(session.peer(Role.STORAGE))
    if listing is None:
        return None
    # Without a running broker node, a running database is one of Apache Kafka, which keeps its topics itself.
    if not (current_id or wanted_id or brokers) and await _is_running(session.peer(Role.METADATA)):
        return None
    chosen = choose_cluster(listing, holdings.owners, current_id=current_id, wanted_id=wanted_id)
    manifests = [each for each in listing.manifests if each.cluster_id == chosen]
    restore = await plan_restore(
        session, manifests, brokers=brokers, segment_brokers=(), default_cluster_id=chosen
    )
    if wanted_id not in (None, restore.result.cluster_id):
        raise InvalidRequestError(
            f"the database has topics of cluster {restore.result.cluster_id}; restore cluster {wanted_id} into an empty database"
        )
    stored = by_partition(holdings.segments)
    restore.read_only = listing.read_only
    restore.options.restores_journal = (
        bool(restore.result.known_logs)
        or restore.result.cluster_id in listing.journal_cluster_ids
        or await _has_coordinated_files(session.peer(Role.STORAGE), restore.result.cluster_id)
    )
    restore.ownership = classify(
        {topic_id for _, topic_id, _ in stored},
        listing,
        holdings.owners,
        cluster_id=restore.result.cluster_id,
        restored_ids=set(restore.result.topic_ids),
    )
    others = {key for key, each in restore.ownership.items() if each is not Ownership.OWN}
    copiers = {
        max(segments, key=lambda each: each.metadata.start_offset).metadata.broker_id
        for (_, topic_id, _), segments in stored.items()
        if topic_id not in others
    }
    restore.options.unproven_topic_ids.extend(sorted(others))
    restore.options.segment_brokers.extend(sorted(copiers))
    await restore.run(session.peer(Role.METADATA), dry_run=True)
    return restore


async def _has_coordinated_files(storage: Peer, cluster_id: str) -> bool:
    """The first of them is stored before anything is mirrored."""
    if not cluster_id:
        return False
    method = WalStorageServiceStub(storage.channel).ScanWalFiles
    request = ScanWalFilesRequest(cluster_id=wal_namespace(cluster_id))
    with _unless_unsupported():
        async with aclosing(storage.read(method, request, timeout_s=_MIN_TIMEOUT_S)) as files:
            return await anext(files, None) is not None
    return False


async def plan_restore(
    session: Session,
    manifests: Sequence[manifest_pb2.StoredManifest],
    *,
    brokers: Sequence[int],
    segment_brokers: Sequence[int],
    default_cluster_id: str = "",
) -> ClusterRestore:
    """Dry-runs a restore from the newest readable manifest, or without one."""
    metadata, storage = session.peer(Role.METADATA), session.peer(Role.STORAGE)
    restore = ClusterRestore(
        options=recovery_pb2.RestoreClusterRequest(
            stored_sequence=manifests[0].sequence if manifests else 0,
            brokers=brokers,
            segment_brokers=segment_brokers,
            default_cluster_id=default_cluster_id,
        )
    )
    get = ClusterManifestServiceStub(storage.channel).GetManifest
    for each in manifests:
        request = manifest_pb2.GetManifestRequest(
            cluster_id=each.cluster_id, sequence=each.sequence
        )
        async with aclosing(storage.read(get, request, timeout_s=_MIN_TIMEOUT_S)) as parts:
            _, restore.data = await join_manifest(parts)
        restore.options.sequence = each.sequence
        try:
            await restore.run(metadata, dry_run=True)
        except CorruptDataError:
            restore.corrupt.append(each.sequence)
        else:
            restore.written_ms = each.modified_ms
            return restore
    restore.options.sequence, restore.data = 0, b""
    await restore.run(metadata, dry_run=True)
    return restore


@contextmanager
def _unless_unsupported() -> Iterator[None]:
    """A service that predates owner records neither writes nor obeys them. The same holds for WAL files."""
    try:
        yield
    except AquiferError as error:
        if not is_unsupported(error):
            raise
