"""Copies the cluster manifest from the metadata service to the object store.

The cluster manifest is a snapshot of topics, configs and group offsets, from which a lost database
is rebuilt. This writer covers the changes that no request waits for. The database *exports* each
manifest under a higher sequence number.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import structlog
from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifest_pb2
from aquifer_client.cluster_manifests import ExportedManifest, export_manifest
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.cluster_metadata.recovery import split_manifest
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.ports import Clock
from aquifer_rpc.channel import Channel

logger = structlog.get_logger(__name__)


_CLEANUP_INTERVAL_S: Final = 3600.0
_REWRITE_INTERVAL_S: Final = 24 * 3600.0
"""An unchanged manifest is written again this often, and at each start, in case the stored one is damaged."""
_STANDBY_INTERVALS: Final = 1.1
"""A writer steps in when another's last manifest is this many intervals old."""
_LAST_WRITE_S: Final = 2.0
_WARNING_PERCENT: Final = 80


class _Export(NamedTuple):
    """The database's last export.

    `seen_s` is when this writer first saw another writer's export, and minus infinity for its own.
    """

    sequence: int
    seen_s: float


class ManifestWriter:
    """Writes the manifest when the cluster changes, and every `interval_s` for group offsets.

    Several writers may run at once.
    """

    def __init__(
        self, metadata: Channel, storage: Channel, *, clock: Clock, interval_s: float
    ) -> None:
        self._metadata = MetadataServiceClient(metadata)
        self._storage = StorageServiceClient(storage)
        self._clock = clock
        self._interval_s = interval_s
        self._due_s = 0.0  # When to export again, even if the cluster metadata has not changed.
        self._cleanup_due_s = 0.0  # When to delete obsolete hand-overs again.
        self._last_settled = ("", 0)  # The cluster id and `settled_version` of the last cleanup.
        self._rewrite_due_s = 0.0  # When to store even an unchanged manifest again.
        self._cluster_id = ""
        self._exported_revision: int | None = None  # The metadata's revision at the last write.
        self._used_percent = 0  # The last manifest's size, as a share of the limit.
        self._writing = asyncio.Lock()
        self._successful_writes = 0
        self._last_export = _Export(0, -math.inf)

    def findings(self) -> Sequence[Finding]:
        """Reports a manifest that is near its size limit, or beyond it."""
        if self._used_percent < _WARNING_PERCENT:
            return []
        cause = f"the cluster manifest has {self._used_percent} % of its largest size"
        is_over = self._used_percent >= 100
        finding = FindingCode.MANIFEST_TOO_LARGE.found(
            "cluster manifest",
            f"{cause}, and is not written, so a rebuild would restore older topics and offsets"
            if is_over
            else cause,
            "delete unused consumer groups, or lower offsets.retention.minutes",
        )
        return [finding if is_over else replace(finding, severity=Severity.WARNING)]

    async def write_if_due(self) -> None:
        """Writes the manifest if the cluster metadata has changed, or the interval has passed.

        After an interval, an unchanged manifest is normally not written again.

        Raises:
            AquiferError: A service is unavailable, or the database is older than the stored
                manifest.
        """
        now_s = self._clock.monotonic_s()
        state = await self._metadata.describe_recovery()
        if state.manifest_sequence != self._last_export.sequence:  # Another writer has exported.
            self._last_export = _Export(state.manifest_sequence, now_s)
        self._cluster_id = state.cluster_id
        is_changed = state.revision != self._exported_revision
        if is_changed or now_s >= self._due_s:
            async with self._writing:
                # `_write` returns a time if it leaves the work to another writer until then.
                takeover_s = await self._write(state.cluster_id, may_wait=not is_changed)
            self._exported_revision = state.revision
            self._due_s = takeover_s or now_s + self._interval_s

    async def write_now(self) -> None:
        """Returns once the bucket has a manifest with every change that was made before the call.

        Raises:
            AquiferError: It is not certain that the bucket has such a manifest.
        """
        state = await self._metadata.describe_recovery()
        async with self._writing:
            before = self._successful_writes
            await self._write(state.cluster_id, may_wait=False)
            if self._successful_writes == before:
                raise UnavailableError("the cluster manifest was not written; see `aquifer status`")

    async def write_last(self) -> None:
        """Writes the latest group offsets as the manager stops, if the services answer at once."""
        if not self._exported_revision:
            return
        try:
            async with asyncio.timeout(_LAST_WRITE_S):
                await self._write(self._cluster_id, may_wait=False)
        except (AquiferError, TimeoutError) as error:
            logger.info("cluster_manifest_not_written_at_stop", error=str(error) or "timed out")

    async def _write(self, cluster_id: str, *, may_wait: bool) -> float | None:
        """Exports the manifest and stores it, unless the bucket's newest one is up to date.

        With `may_wait`, this writer stands by while the bucket has a recent manifest from another
        writer. It then exports nothing, and returns the time at which it should take over. In all
        other cases it returns None.
        """
        listing = await self._storage.list_manifests()
        if listing.read_only:
            # A recovery is being rehearsed. The bucket's manifests belong to the running cluster.
            return None
        stored_sequence = max(
            (
                manifest.sequence
                for manifest in listing.manifests
                if manifest.cluster_id == cluster_id
            ),
            default=0,
        )
        now_s, last_export = self._clock.monotonic_s(), self._last_export
        takeover_s = last_export.seen_s + self._interval_s * _STANDBY_INTERVALS
        if may_wait and stored_sequence == last_export.sequence and now_s < takeover_s:
            return takeover_s
        if not stored_sequence:  # The bucket has no manifest of this cluster yet.
            await self._admit(cluster_id, store_is_used=bool(listing.manifests))
        exported = await export_manifest(
            self._metadata, cluster_id, stored_sequence, skip_unchanged=now_s < self._rewrite_due_s
        )
        if exported is None:
            return None
        header, data = exported
        self._last_export = _Export(header.sequence, -math.inf)
        self._used_percent = header.used_percent
        # There is no data if the manifest is unchanged, or if it is too large.
        if data:
            await self._put(cluster_id, exported)
            self._rewrite_due_s = now_s + _REWRITE_INTERVAL_S
        elif not header.is_unchanged:
            logger.error("cluster_manifest_too_large", used_percent=header.used_percent)
        if data or header.is_unchanged:
            self._successful_writes += 1
        if header.settled_version and self._clock.monotonic_s() >= self._cleanup_due_s:
            await self._delete_hand_overs(cluster_id, header.settled_version)
        return None

    async def _delete_hand_overs(self, cluster_id: str, settled_version: int) -> None:
        """Deletes the hand-over objects that were already obsolete at the previous cleanup.

        The stored manifest makes the hand-overs up to `settled_version` obsolete. They are deleted
        one cleanup later, because a replica of the bucket may receive a deletion before it receives
        that manifest.
        """
        self._cleanup_due_s = self._clock.monotonic_s() + _CLEANUP_INTERVAL_S
        earlier_id, earlier_version = self._last_settled
        self._last_settled = (cluster_id, settled_version)
        if earlier_id == cluster_id:
            await self._storage.delete_hand_overs(
                cluster_id=cluster_id, until_version=min(earlier_version, settled_version)
            )

    async def _put(self, cluster_id: str, exported: ExportedManifest) -> None:
        """Uploads an exported manifest.

        It first waits until the journal's mirror has the transaction markers on which the
        manifest's group offsets depend.
        """
        header, data = exported
        mirror = GrpcJournalMirror(self._storage.channel, cluster_id)
        await exported.await_mirror(mirror.objects, self._clock)

        async def parts() -> AsyncIterator[manifest_pb2.PutManifestRequest]:
            for part in split_manifest(data):
                yield manifest_pb2.PutManifestRequest(
                    cluster_id=cluster_id, sequence=header.sequence, size_bytes=len(data), data=part
                )

        await self._storage.put_manifest.send(parts())
        logger.debug("cluster_manifest_written", sequence=header.sequence, size_bytes=len(data))

    async def _admit(self, cluster_id: str, *, store_is_used: bool) -> None:
        """Has the metadata service admit a new cluster to the object store.

        The storage service normally asks for the admission when it verifies its store. A storage
        service without a metadata endpoint cannot ask, so the manager asks instead.
        `store_is_used` says whether the store already has manifests.
        """
        if (await self._metadata.describe_owner()).is_new:
            storage = await self._storage.get_capabilities()
            if not storage.verifies_store:
                await self._metadata.admit_new_cluster(
                    cluster_id=cluster_id, store_is_used=store_is_used
                )
