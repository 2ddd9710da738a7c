"""Chooses a cluster manifest and has the metadata service restore it.

A cluster manifest is a snapshot of a cluster's topics, configs and group offsets in the bucket. A
hand-over is the stored record of a topic's conversion to a coordinated one. The bucket's owner
record says which database a cluster runs on.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery_pb2
from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifest_pb2
from aquifer_client.rebuild.plan import PlannedSegment
from aquifer_core.cluster_metadata.hand_over import HandOver
from aquifer_core.cluster_metadata.recovery import join_manifest, split_manifest
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from aquifer_core.journal.logs import wal_namespace

from aquifer_admin.recovery.ownership import Ownership, choose_cluster, classify
from aquifer_admin.recovery.rebuild_plan import StoredSegments
from aquifer_admin.recovery.rebuilding import Holdings
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage

_MIN_TIMEOUT_S = 300.0
_MANIFEST_POLLS: Final = 20
_MANIFEST_POLL_S: Final = 0.25
_DEFAULT_RETENTION_MS = 7 * 86_400_000


@dataclass(slots=True, kw_only=True)
class ClusterRestore:
    """A restore that passed its dry run.

    Attributes:
        options: The request that `run` sends.
        result: The response to the last run.
        data: The manifest's bytes.
        written_ms: When the manifest was written; None if there is no readable one.
        corrupt: Sequence numbers of newer manifests that could not be read.
        hand_overs: The stored records of topics that were converted to coordinated ones.
        damage: Describes the hand-overs that could not be read.
        ownership: The ownership of each topic id that has segments in the store.
        read_only: The storage service is read-only, so this is a rehearsal.
    """

    options: recovery_pb2.RestoreClusterRequest
    result: recovery_pb2.RestoreClusterResponse = field(init=False)
    data: bytes = b""
    written_ms: int | None = None
    corrupt: list[int] = field(default_factory=list)
    hand_overs: list[HandOver] = field(default_factory=list)
    damage: list[str] = field(default_factory=list)
    ownership: dict[str, Ownership] = field(default_factory=dict)
    read_only: bool = False
    _later_pages: list[recovery_pb2.RestoreClusterResponse] = field(
        default_factory=list, init=False
    )

    def without_foreign(self, segments: StoredSegments) -> StoredSegments:
        """The segments that are not known to be another cluster's."""
        return segments.where(lambda key: self.ownership.get(key[1]) is not Ownership.FOREIGN)

    def past_retention(self, topic_id: str, segments: Sequence[PlannedSegment]) -> int:
        """Returns how many of a topic's segments are older than its `retention.ms`.

        This is an estimate, because the brokers' defaults are not known yet. It is 0 for a topic
        that is not proven to be this cluster's, and for a negative, unlimited retention.
        """
        if self.ownership.get(topic_id) is Ownership.UNPROVEN:
            return 0
        retention_ms = self.result.retention_ms.get(topic_id, _DEFAULT_RETENTION_MS)
        cutoff_ms = time.time() * 1000 - retention_ms
        return sum(
            retention_ms >= 0 and segment.metadata.max_timestamp_ms < cutoff_ms
            for segment in segments
        )

    async def require_stopped(self, metadata: Metadata, storage: Storage) -> None:
        """Waits until the cluster is known not to run on another database.

        It also copies the metadata version from the bucket's owner record into `options`, because
        the restore must choose a higher version.

        Raises:
            PreconditionError: The cluster is running.
        """
        state = await metadata.describe_recovery()
        # If brokers run on this database, the restore itself fails with an error that names them.
        if not self.result.cluster_id or state.live_brokers:
            return
        stopped = await storage.await_cluster_stopped.within(_MIN_TIMEOUT_S)(
            cluster_id=self.result.cluster_id
        )
        self.options.owner_version = stopped.owner_version

    async def take_over(self, metadata: Metadata, storage: Storage) -> None:
        """Restores the cluster and makes this database its owner.

        Raises:
            PreconditionError: The cluster is running.
        """
        await self.require_stopped(metadata, storage)
        # This method claims the bucket's owner record below, so the storage service need not.
        self.options.caller_claims = True
        await self.run(metadata, dry_run=False)
        if self.result.cluster_id and self.result.version:
            await storage.claim_cluster(
                cluster_id=self.result.cluster_id, version=self.result.version
            )

    async def run(self, metadata: Metadata, *, dry_run: bool) -> None:
        """Sends the restore, or its dry run, and stores the response in `result`.

        The response's lists of topics are paged, and only a dry run can fetch the later pages. A
        real restore therefore completes its result with the later pages of the last dry run.
        """
        self.options.dry_run = dry_run
        result = page = await self._send(metadata, first_topic=0)
        if dry_run:
            self._later_pages.clear()
            while page.next_topic:
                page = await self._send(metadata, first_topic=page.next_topic)
                self._later_pages.append(page)
        for page in self._later_pages:
            result.topics.extend(page.topics)
            result.topic_ids.extend(page.topic_ids)
            result.dropped_topics.extend(page.dropped_topics)
            result.retention_ms.update(page.retention_ms)
            result.known_logs.extend(page.known_logs)
            result.excluded_topic_ids.extend(page.excluded_topic_ids)
            result.trashed_topics.update(page.trashed_topics)
            result.trashed_logs.extend(page.trashed_logs)
        self.result = result

    async def _send(
        self, metadata: Metadata, *, first_topic: int
    ) -> recovery_pb2.RestoreClusterResponse:
        """Streams the options, manifest and hand-overs to the metadata service; returns its response.

        The response lists one page of topics, which starts at the index `first_topic`.
        """
        self.options.first_topic = first_topic

        def parts() -> Iterator[recovery_pb2.RestoreClusterRequest]:
            for part in split_manifest(self.data):
                yield recovery_pb2.RestoreClusterRequest(data=part)
            for hand_over in self.hand_overs:
                yield recovery_pb2.RestoreClusterRequest(hand_over=hand_over.encode())

        timeout_s = max(metadata.timeout_s, _MIN_TIMEOUT_S)
        return await metadata.restore_cluster(self.options, parts(), timeout_s)


RecoveryState = recovery_pb2.DescribeRecoveryResponse
"""What `Metadata.describe_recovery` returns."""


async def await_newer_manifest(session: Session, state: RecoveryState) -> bool:
    """Waits a few seconds for a manifest newer than the one in `state`; returns whether it came.

    Returns False after an error, or if the storage service is read-only.
    """
    with suppress(AquiferError):
        for attempt in range(_MANIFEST_POLLS):
            listing = await session.storage.list_manifests(with_owners=True)
            if listing.read_only:
                break
            if any(
                manifest.cluster_id == state.cluster_id
                and manifest.sequence > state.manifest_sequence
                for manifest in listing.manifests
            ):
                return True
            # An idle cluster may write no further manifest by itself. So the first attempt asks the
            # metadata service for one, and later attempts only sleep.
            await (
                asyncio.sleep(_MANIFEST_POLL_S) if attempt else session.metadata.await_manifest()
            )
    return False


async def plan_own_restore(
    metadata: Metadata,
    storage: Storage,
    holdings: Holdings,
    *,
    current_id: str,
    wanted_id: str | None,
    brokers: Sequence[int],
) -> ClusterRestore | None:
    """Chooses the cluster to restore, separates its topics from others', and dry-runs its restore.

    Returns None if only segments can be restored, because the database serves Apache Kafka.

    Args:
        holdings: The segments in the store, and the clusters that wrote them.
        current_id: The database's cluster id while its brokers run, and otherwise empty.
        wanted_id: The cluster that the operator asked for, if any.
        brokers: The brokers that the restored cluster waits for; empty for all that are known.
    """
    listing = await storage.list_manifests(with_owners=True)
    # A database that is in use without any running broker node serves Apache Kafka, which keeps
    # its topics itself.
    if not (current_id or wanted_id or brokers) and (await metadata.describe_owner()).running:
        return None
    chosen_cluster_id = choose_cluster(
        listing, holdings.owners, current_id=current_id, wanted_id=wanted_id
    )
    manifests = [
        manifest for manifest in listing.manifests if manifest.cluster_id == chosen_cluster_id
    ]
    restore = await _plan_restore(
        metadata, storage, manifests, brokers=brokers, default_cluster_id=chosen_cluster_id
    )
    if wanted_id not in (None, restore.result.cluster_id):
        raise InvalidRequestError(
            f"the database has topics of cluster {restore.result.cluster_id}; restore cluster "
            f"{wanted_id} into an empty database"
        )
    stored_segments = holdings.segments
    restore.read_only = listing.read_only
    if restore.result.cluster_id in listing.hand_over_cluster_ids:
        await _read_hand_overs(storage, restore)
    # This tells the service that the command can restore a journal with several shards.
    restore.options.restores_shards = True
    # Any trace of a coordinated topic means that the journal must be rebuilt too.
    restore.options.restores_journal = (
        bool(restore.result.known_logs or restore.result.trashed_logs or restore.damage)
        or restore.result.cluster_id in listing.journal_cluster_ids
        or await _has_coordinated_files(storage, restore.result.cluster_id)
    )
    restore.ownership = classify(
        {topic_id for _, topic_id, _ in stored_segments},
        listing,
        holdings.owners,
        cluster_id=restore.result.cluster_id,
        restored_ids={*restore.result.topic_ids, *restore.result.trashed_topics},
    )
    # A topic that may be another cluster's is recovered only if a broker has its log.
    unproven_ids = {key for key, owner in restore.ownership.items() if owner is not Ownership.OWN}
    # If the restore knows no brokers, it waits for those that copied each partition's last segment.
    last_copying_brokers = {
        max(segments, key=lambda segment: segment.metadata.start_offset).metadata.broker_id
        for (_, topic_id, _), segments in stored_segments.items()
        if topic_id not in unproven_ids
    }
    restore.options.unproven_topic_ids.extend(sorted(unproven_ids))
    restore.options.segment_brokers.extend(sorted(last_copying_brokers))
    # The options have changed since the first dry run, so it is repeated.
    await restore.run(metadata, dry_run=True)
    return restore


async def _read_hand_overs(storage: Storage, restore: ClusterRestore) -> None:
    """Adds the cluster's stored hand-overs to `restore`, and notes corrupt ones as damage."""
    get = storage.get_hand_overs.within(_MIN_TIMEOUT_S)
    async with get.open(cluster_id=restore.result.cluster_id) as stored:
        async for hand_over in stored:
            try:
                restore.hand_overs.append(HandOver.decode(hand_over.data))
            except CorruptDataError as error:
                restore.damage.append(f"{hand_over.key}: {error.message}")


async def _has_coordinated_files(storage: Storage, cluster_id: str) -> bool:
    """Whether the cluster has WAL files of coordinated topics. They can exist before anything is mirrored."""
    if not cluster_id:
        return False
    scan = storage.scan_wal_files.within(_MIN_TIMEOUT_S)
    async with scan.open(cluster_id=wal_namespace(cluster_id)) as files:
        return await anext(files, None) is not None


async def _plan_restore(
    metadata: Metadata,
    storage: Storage,
    manifests: Sequence[manifest_pb2.StoredManifest],
    *,
    brokers: Sequence[int],
    default_cluster_id: str,
) -> ClusterRestore:
    """Dry-runs a restore from the newest readable manifest, or without a manifest if none is.

    `manifests` is ordered from the newest to the oldest.
    """
    restore = ClusterRestore(
        options=recovery_pb2.RestoreClusterRequest(
            stored_sequence=manifests[0].sequence if manifests else 0,
            brokers=brokers,
            default_cluster_id=default_cluster_id,
        )
    )
    get = storage.get_manifest.within(_MIN_TIMEOUT_S)
    for manifest in manifests:
        try:
            async with get.open(
                cluster_id=manifest.cluster_id, sequence=manifest.sequence
            ) as parts:
                _, restore.data = await join_manifest(parts)
        except RemoteResourceNotFoundError:
            # The cluster is running, as in a rehearsal, and has replaced this manifest since the
            # listing.
            continue
        restore.options.sequence = manifest.sequence
        try:
            await restore.run(metadata, dry_run=True)
        except CorruptDataError:
            restore.corrupt.append(manifest.sequence)
        else:
            restore.written_ms = manifest.modified_ms
            return restore
    restore.options.sequence, restore.data = 0, b""
    await restore.run(metadata, dry_run=True)
    return restore
