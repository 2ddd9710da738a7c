"""Copies the cluster manifest from the metadata service to the object store."""

from collections.abc import AsyncIterator
from contextlib import aclosing

import structlog
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery_pb2
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifest_pb2
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceStub
from aquifer_core.cluster_metadata.recovery import join_manifest, split_manifest
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary, call_upload
from aquifer_rpc.errors import is_unimplemented

logger = structlog.get_logger(__name__)


class ManifestWriter:
    """Exports when the cluster changes, and every `interval_s` for group offsets. Several writers may run at once."""

    def __init__(
        self, metadata: Channel, storage: Channel, *, clock: Clock, interval_s: float
    ) -> None:
        self._recovery = ClusterRecoveryServiceStub(metadata)
        self._manifests = ClusterManifestServiceStub(storage)
        self._clock = clock
        self._interval_s = interval_s
        self._due_s = 0.0
        self._unsupported_until_s = 0.0
        self._exported_version = 0
        self._written: tuple[int, bytes] | None = None

    async def write_if_due(self) -> None:
        """Runs one check.

        Raises:
            AquiferError: A service is unavailable, or the database is older than the stored manifest.
        """
        now_s = self._clock.monotonic_s()
        if now_s < self._unsupported_until_s:
            return
        try:
            request = recovery_pb2.DescribeRecoveryRequest()
            state = await call_unary(self._recovery.DescribeRecovery, request)
            if state.version != self._exported_version or now_s >= self._due_s:
                await self._write(state.cluster_id)
                self._exported_version, self._due_s = state.version, now_s + self._interval_s
        except AquiferError as error:
            if not is_unimplemented(error):
                raise
            logger.info("cluster_manifest_unsupported", remedy="upgrade metadata and storage")
            self._unsupported_until_s = now_s + self._interval_s

    async def _write(self, cluster_id: str) -> None:
        listing = await call_unary(
            self._manifests.ListManifests, manifest_pb2.ListManifestsRequest()
        )
        if listing.read_only:
            return  # a rehearsal: the newer manifests are those of the running cluster
        stored = max(
            (each.sequence for each in listing.manifests if each.cluster_id == cluster_id),
            default=0,
        )
        request = recovery_pb2.ExportManifestRequest(cluster_id=cluster_id, stored_sequence=stored)
        async with aclosing(call_stream(self._recovery.ExportManifest, request)) as responses:
            first, data = await join_manifest(responses)
        if first is None or self._written == (stored, data):
            return

        async def parts() -> AsyncIterator[manifest_pb2.PutManifestRequest]:
            for part in split_manifest(data):
                yield manifest_pb2.PutManifestRequest(
                    cluster_id=cluster_id, sequence=first.sequence, size_bytes=len(data), data=part
                )

        await call_upload(self._manifests.PutManifest, parts())
        self._written = (first.sequence, data)
        logger.debug("cluster_manifest_written", sequence=first.sequence, size_bytes=len(data))
