"""Chooses a cluster manifest and has the metadata service restore it."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery_pb2
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifest_pb2
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceStub
from aquifer_core.errors import AquiferError, CorruptDataError, InvalidRequestError
from aquifer_core.recovery import join_manifest, split_manifest
from aquifer_rpc.client.calls import call_upload
from aquifer_rpc.errors import is_unimplemented

from aquifer_admin.connection import Peer, Role, Session
from aquifer_admin.render import as_time

_MIN_TIMEOUT_S = 300.0


@dataclass(slots=True, kw_only=True)
class ClusterRestore:
    """A restore that passed its dry run.

    Attributes:
        written_ms: When the manifest was written; None if there is no readable one.
        corrupt: Sequence numbers of newer manifests that could not be read.
    """

    options: recovery_pb2.RestoreClusterRequest
    result: recovery_pb2.RestoreClusterResponse = field(init=False)
    data: bytes = b""
    written_ms: int | None = None
    corrupt: list[int] = field(default_factory=list)

    async def run(self, peer: Peer, *, dry_run: bool) -> None:
        """Sends the restore and keeps its result."""
        self.options.dry_run = dry_run

        async def requests() -> AsyncIterator[recovery_pb2.RestoreClusterRequest]:
            yield self.options
            for part in split_manifest(self.data):
                yield recovery_pb2.RestoreClusterRequest(data=part)

        method = ClusterRecoveryServiceStub(peer.channel).RestoreCluster
        try:
            self.result = await call_upload(
                method, requests(), deadline_s=max(peer.timeout_s, _MIN_TIMEOUT_S)
            )
        except AquiferError as error:
            raise peer.located(error) from error


async def describe_recovery(peer: Peer) -> recovery_pb2.DescribeRecoveryResponse | None:
    """Returns the state of recovery, or None if the metadata service predates it."""
    stub = ClusterRecoveryServiceStub(peer.channel)
    try:
        return await peer.ask(stub.DescribeRecovery, recovery_pb2.DescribeRecoveryRequest())
    except AquiferError as error:
        if _is_unsupported(error):
            return None
        raise


async def find_manifests(
    peer: Peer, *, current_id: str, wanted_id: str | None
) -> list[manifest_pb2.StoredManifest] | None:
    """Lists the manifests of the cluster to restore, newest first; None if the storage service predates them.

    Raises:
        InvalidRequestError: The cluster is ambiguous, or `wanted_id` has no manifest.
    """
    stub = ClusterManifestServiceStub(peer.channel)
    try:
        stored = (await peer.ask(stub.ListManifests, manifest_pb2.ListManifestsRequest())).manifests
    except AquiferError as error:
        if _is_unsupported(error):
            return None
        raise
    written = {each.cluster_id: each.modified_ms for each in reversed(stored)}
    chosen = wanted_id or (current_id if current_id in written else None)
    if chosen is None and len(written) <= 1:
        return list(stored)
    if chosen not in written:
        choices = ", ".join(f"{name} (written {as_time(ms)})" for name, ms in written.items())
        raise InvalidRequestError(
            f"--cluster-id must name a cluster with a manifest in the object store: {choices or 'there is none'}"
        )
    return [each for each in stored if each.cluster_id == chosen]


async def plan_restore(
    session: Session,
    manifests: Sequence[manifest_pb2.StoredManifest],
    *,
    brokers: Sequence[int],
    segment_brokers: Sequence[int],
) -> ClusterRestore:
    """Dry-runs a restore from the newest readable manifest, or without one."""
    metadata, storage = session.peer(Role.METADATA), session.peer(Role.STORAGE)
    restore = ClusterRestore(
        options=recovery_pb2.RestoreClusterRequest(
            stored_sequence=manifests[0].sequence if manifests else 0,
            brokers=brokers,
            segment_brokers=segment_brokers,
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


def _is_unsupported(error: AquiferError) -> bool:
    return isinstance(error.__cause__, AquiferError) and is_unimplemented(error.__cause__)
