"""Assembles the storage service from its concrete adapters.

Two guards keep the service from changing a store by mistake. The *store identity* checks that the
store is the one that the metadata service describes. The *safeguards* check that this process has
the protections, such as encryption, that the store's other writers have recorded.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import (
    add_ClusterManifestServiceServicer_to_server,
)
from aquifer.storage.v1.journal_mirror_service_pb2_grpc import (
    add_JournalMirrorServiceServicer_to_server,
)
from aquifer.storage.v1.remote_storage_service_pb2_grpc import (
    add_RemoteStorageServiceServicer_to_server,
)
from aquifer.storage.v1.secret_service_pb2_grpc import add_SecretServiceServicer_to_server
from aquifer.storage.v1.segment_trash_service_pb2_grpc import (
    add_SegmentTrashServiceServicer_to_server,
)
from aquifer.storage.v1.wal_storage_service_pb2_grpc import add_WalStorageServiceServicer_to_server
from aquifer_client.process.identity_guard import IdentityGuard, refresh_identity
from aquifer_client.process.presence import serving
from aquifer_core.cluster_metadata.store_binding import Safeguard
from aquifer_core.errors import AquiferError, InvalidConfigurationError
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.dependency_health import KEY_RING, OBJECT_STORE, STORE_WRITES
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.server.probing import OverlappingProbe, Probe
from pydantic import SecretStr

from aquifer_storage import __version__
from aquifer_storage.adapters.awaited_manifests import AwaitedManifestWriter
from aquifer_storage.adapters.cloud.options import AzureOptions, GcsOptions
from aquifer_storage.adapters.cloud.store import CloudObjectStore
from aquifer_storage.adapters.disk_cache.cache import DiskCache
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.hedged_writes import HedgedWrites
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.adapters.keys.login_key import LoginKey
from aquifer_storage.adapters.limits_file import LimitsFile
from aquifer_storage.adapters.metadata_view import GrpcMetadataView
from aquifer_storage.adapters.s3.bulk_reads import S3BulkReader
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.endpoint import is_of_provider
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.adapters.trash.requests import TrashRequests
from aquifer_storage.adapters.trash.work import TrashWork
from aquifer_storage.app.loops import (
    Store,
    kept_start_copying,
    leftover_sweeper,
    leftover_sweeping,
    metadata_loops,
    safeguard_checking,
    trash_purging,
    upload_sweeping,
)
from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.journal_mirror import JournalMirrors
from aquifer_storage.domain.kept_start_copies import KeptStartCopies
from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.domain.limits.work_limits import Work, WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.maintenance.deleting_store import DeletingStore
from aquifer_storage.domain.maintenance.metadata_view import MetadataView
from aquifer_storage.domain.maintenance.remains import Remains
from aquifer_storage.domain.maintenance.store_check import StoreCheck
from aquifer_storage.domain.maintenance.store_checks import STORE_CHECKS
from aquifer_storage.domain.maintenance.store_identity import StoreIdentity
from aquifer_storage.domain.manifest.bulk_listing import BulkListing
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.options import StorageOptions, TopicOptions
from aquifer_storage.domain.ownership.cluster_owner import ClusterOwner
from aquifer_storage.domain.ownership.read_only_store import ReadOnlyObjectStore
from aquifer_storage.domain.ownership.records import OwnerRecords
from aquifer_storage.domain.ownership.safeguards import Safeguards
from aquifer_storage.domain.ownership.stored_clusters import StoredClusters
from aquifer_storage.domain.ownership.takeover import Takeover
from aquifer_storage.domain.ports import KeyRing, ObjectStore
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashEntries
from aquifer_storage.domain.trash.intake import TrashIntake
from aquifer_storage.domain.trash.purge import TrashPurge
from aquifer_storage.domain.trash.restore import TrashRestore
from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.servicer import RemoteStorageServicer
from aquifer_storage.servicer.cluster_manifests import ClusterManifestServicer
from aquifer_storage.servicer.copy_stream import decode_copy_message
from aquifer_storage.servicer.journal_mirror import JournalMirrorServicer
from aquifer_storage.servicer.sealed_secrets import SecretServicer
from aquifer_storage.servicer.trash import SegmentTrashServicer
from aquifer_storage.servicer.wal_files import PUT_WAL_FILE, WalStorageServicer, decode_put_message
from aquifer_storage.settings import (
    ALONE,
    PREFIX,
    Backend,
    CloudSettings,
    S3Settings,
    StorageSettings,
)

_STARTUP_CHECK_S: Final = 10.0
_COPY: Final = "/aquifer.storage.v1.RemoteStorageService/CopyLogSegmentData"
_BULK_CONNECTIONS_FACTOR: Final = 3
"""By default a rebuild reads 96 manifests at a time, which allows 2,400 a second at 40 ms each."""
_WRITE_PATIENCE: Final = 1.6
"""How many deadlines of a probe a write may take. It must reach the store's disks, which a probe need not."""


async def serve(settings: StorageSettings) -> None:
    """Serves until SIGTERM or SIGINT."""
    if not settings.metadata.endpoints:
        raise InvalidConfigurationError(
            f"{PREFIX}METADATA__ENDPOINTS is not set, so deletions would skip the trash;"
            f" set it to the metadata service's HOST:PORT, or to `{ALONE}` if you run none"
        )
    async with running_server(settings) as server:
        await server.run_until_signal()


@asynccontextmanager
async def running_server(
    settings: StorageSettings, *, open_store: Callable[[], Store] | None = None
) -> AsyncIterator[GrpcServer]:
    """Starts the whole service and yields its server. `open_store` replaces the configured store.

    `backend` is the store's client. `objects` is the same store, which refuses changes if the
    service is read-only. The parts that need a metadata service are None if none is configured.
    """
    async with AsyncExitStack() as stack:
        # The store, and the limits on its use.
        backend = open_store() if open_store else object_store(settings)
        objects = (
            ReadOnlyObjectStore(backend, settings.key_prefix) if settings.read_only else backend
        )
        ring = key_ring(settings)
        store_probe = OverlappingProbe(
            probe=objects.check, last_answer_s=lambda: backend.totals.last_answer_s
        )
        probes: dict[str, Probe] = {OBJECT_STORE: store_probe, **await _key_ring_probe(ring)}
        limits = await work_limits(settings, stack)
        connections, hedge_ratio = _request_settings(settings)
        # Deletions leave a quarter of the connections to copies and reads.
        max_deletions = max(1, connections * 3 // 4)
        deleter = BulkDeleter(objects, limits, max_requests=max_deletions)
        deleting = DeletingStore(
            objects, limits, deleter, SystemClock(), max_requests=max_deletions
        )

        # The metadata service, and the two guards.
        cluster = ClusterIdentity(zone=settings.zone)
        metadata_service = await metadata_channel(settings, stack, cluster)
        metadata = (
            None
            if metadata_service is None
            else GrpcMetadataView(metadata_service, deleting.gather_s)
        )
        clusters = StoredClusters(objects, settings.key_prefix)
        owner_records = OwnerRecords(objects, settings.key_prefix)
        keys = ObjectKeys(settings.key_prefix)
        identity = (
            None
            if metadata is None
            else _store_identity(settings, objects, metadata, owner_records, clusters)
        )
        owner = identity.owner if identity else None
        safeguards = (
            None if settings.read_only else _safeguards(settings, objects, metadata_service, ring)
        )
        guards = {"store identity": identity, "safeguards": safeguards}
        probes |= {name: guard.probe for name, guard in guards.items() if guard}

        # The storage of segments.
        purge = TrashPurge(deleting, backend, keys, SystemClock())
        storage = RemoteStorage(
            objects,
            options=storage_options(settings),
            key_prefix=settings.key_prefix,
            writer_version=__version__,
            key_ring=ring,
            held_chunks=disk_cache(settings),
            limits=limits,
            identity=identity,
            safeguards=safeguards,
            speed=None if isinstance(backend, FilesystemObjectStore) else backend.speed,
            claim_uploads=not isinstance(backend, FilesystemObjectStore),
            deleting=deleting,
            trash=TrashIntake(deleting, keys, metadata.disposal, SystemClock(), purge.expect)
            if metadata
            else None,
        )
        stack.push_async_callback(storage.close)
        stack.push_async_callback(deleter.close)
        await _guard_store(settings, stack, storage, metadata)

        # The server, and its RPCs for segments.
        server = GrpcServer(
            settings.grpc,
            name="storage",
            zone=settings.zone,
            probes=probes,
            stalls={
                **cluster.peers.stalls("metadata"),
                STORE_WRITES: partial(
                    backend.totals.writes.stall, _WRITE_PATIENCE * settings.grpc.probe_deadline_s
                ),
            },
            decoders={_COPY: decode_copy_message, PUT_WAL_FILE: decode_put_message},
            guard=IdentityGuard(
                "storage service",
                cluster,
                partial(_learn_cluster, metadata_service, identity),
                clusters.has,
            )
            if metadata_service and identity
            else None,
        )
        server.add(
            add_RemoteStorageServiceServicer_to_server,
            RemoteStorageServicer(
                storage,
                backend=settings.backend,
                location=store_location(settings),
                bulk_listing=BulkListing(
                    objects, keys, open_store or partial(_bulk_store, settings)
                ),
                remains=Remains(
                    deleting,
                    keys,
                    storage,
                    purge,
                    metadata.disposal,
                    sweeper=leftover_sweeper(settings, backend, limits, metadata),
                )
                if metadata
                else None,
                read_only=settings.read_only,
                store_check=StoreCheck(
                    objects,
                    backend,
                    STORE_CHECKS,
                    clock=SystemClock(),
                    key_prefix=settings.key_prefix,
                    largest_body_bytes=max(
                        settings.copying.single_put_max_bytes, settings.copying.part_size_bytes
                    ),
                    is_self_hosted=_is_self_hosted(settings),
                ),
            ),
        )

        # The RPCs for recovery, secrets, WAL files, the journal's mirror and the trash.
        kept_starts = KeptStartCopies(
            objects,
            settings.key_prefix,
            storage.require_identity,
            metadata.kept_starts if metadata else None,
        )
        writer = HedgedWrites(objects, hedge_ratio)
        stack.push_async_callback(writer.close)
        mirrors = JournalMirrors(
            objects,
            settings.key_prefix,
            storage.require_identity,
            storage.require_store,
            deleter,
            key_ring=ring,
            scanning=LimitedObjectStore(objects, limits, Work.VERIFY),
        )
        manifests = ClusterManifests(objects, settings.key_prefix, storage.require_identity)
        server.add(
            add_ClusterManifestServiceServicer_to_server,
            ClusterManifestServicer(
                manifests,
                Takeover(owner_records, SystemClock(), owner=owner, read_only=settings.read_only),
                mirrors,
                kept_starts,
            ),
        )
        server.add(add_SecretServiceServicer_to_server, _secrets(settings, ring))
        wal = WalFiles(
            objects,
            writer=writer,
            deleter=deleter,
            key_prefix=settings.key_prefix,
            key_ring=ring,
            limits=limits,
            require_identity=storage.require_identity,
            require_store=storage.require_store,
            cache_bytes=settings.wal.cache_bytes,
            max_transfers=settings.wal.max_transfers,
        )
        stack.push_async_callback(wal.close)
        storage.key_sources += (wal.key_references, mirrors.key_references)
        server.add(add_WalStorageServiceServicer_to_server, WalStorageServicer(wal, mirrors))
        server.add(add_JournalMirrorServiceServicer_to_server, JournalMirrorServicer(mirrors, wal))
        trash_work = TrashWork(
            storage,
            TrashEntries(objects, keys),
            purge,
            TrashRestore(objects, keys, deleter, SystemClock()),
            kept_starts.save,
        )
        await _serve_trash(settings, stack, server, trash_work, metadata_service)

        # The background loops that change the store.
        if not settings.read_only:
            require_identity = storage.require_identity
            manifest_loops = (
                AwaitedManifestWriter(
                    metadata_service,
                    manifests,
                    mirrors,
                    require_identity,
                    partial(server.has_failed, OBJECT_STORE),
                ).loops
                if metadata_service
                else ()
            )
            for loop in (
                *manifest_loops,
                trash_purging(purge, require_identity),
                kept_start_copying(kept_starts),
                upload_sweeping(settings, backend, require_identity),
                leftover_sweeping(
                    settings, backend, limits, require_identity, metadata, purge=purge
                ),
            ):
                await stack.enter_async_context(loop)
        # A read-only service serves another cluster than that of its metadata service, so it does
        # not report to that service.
        yield await stack.enter_async_context(
            serving(
                server, "storage", None if settings.read_only else metadata_service, cluster.peers
            )
        )


def _store_identity(
    settings: StorageSettings,
    objects: ObjectStore,
    metadata: MetadataView,
    records: OwnerRecords,
    clusters: StoredClusters,
) -> StoreIdentity:
    """Builds the store's identity check, which also tracks the cluster's owner unless read-only."""
    owner = None
    if not settings.read_only:
        interval_s = settings.metadata.interval_s
        owner = ClusterOwner(
            records, metadata, SystemClock(), interval_s=interval_s, clusters=clusters
        )
    return StoreIdentity(
        objects,
        ObjectKeys(settings.key_prefix),
        metadata,
        store_location(settings),
        address=store_address(settings),
        owner=owner,
        read_only=settings.read_only,
    )


async def _guard_store(
    settings: StorageSettings,
    stack: AsyncExitStack,
    storage: RemoteStorage,
    metadata: MetadataView | None,
) -> None:
    """Fails the start if this process may not change the store, and starts the periodic rechecks.

    With a metadata service, it also starts the loop that finishes stalled deletions. The loops run
    until `stack` is closed.
    """
    identity, safeguards = storage.identity, storage.safeguards
    if identity is not None and identity.owner is not None:
        stack.push_async_callback(identity.owner.close)
    await refuse_wrong_store(storage)
    if safeguards is not None:
        await stack.enter_async_context(safeguard_checking(settings, safeguards, storage))
    if metadata is not None and identity is not None:
        for loop in metadata_loops(settings, metadata, identity, storage):
            await stack.enter_async_context(loop)


async def _serve_trash(
    settings: StorageSettings,
    stack: AsyncExitStack,
    server: GrpcServer,
    work: TrashWork,
    metadata_service: Channel | None,
) -> None:
    """Adds the trash RPCs to the server, and starts the loop that carries out trash requests.

    The loop needs a channel to the metadata service, and does not run in a read-only service.
    """
    wake = None
    if metadata_service is not None and not settings.read_only:
        requests = TrashRequests(metadata_service, work.carry_out, settings.metadata.interval_s)
        stack.push_async_callback(requests.close)
        wake = (await stack.enter_async_context(requests.loop)).wake
    servicer = SegmentTrashServicer(work.storage, work.entries, wake)
    server.add(add_SegmentTrashServiceServicer_to_server, servicer)


def _secrets(settings: StorageSettings, ring: KeyRing | None) -> SecretServicer:
    path = settings.encryption.login_key_file
    return SecretServicer(LoginKey(path, ring) if path else ring)


async def _key_ring_probe(ring: KeyRing | None) -> dict[str, Callable[[], Awaitable[None]]]:
    """Returns the key ring's health probe by name, or no probe if there is no ring.

    It also checks the ring once, so that an unusable ring fails the start.
    """
    if ring is None:
        return {}
    await ring.check()
    return {KEY_RING: ring.check}


def object_store(settings: StorageSettings) -> Store:
    """Creates the client of the configured object store.

    Raises:
        InvalidConfigurationError: GCS or Azure has settings, but is not the selected backend.
    """
    for backend, group in ((Backend.GCS, settings.gcs), (Backend.AZURE, settings.azure)):
        differs_from_defaults = group != type(group)()
        if differs_from_defaults and settings.backend is not backend:
            raise InvalidConfigurationError(
                f"{PREFIX}{backend.name}__* is set, but the records would go to the backend {settings.backend};"
                f" set {PREFIX}BACKEND={backend}, or remove those variables"
            )
    if settings.backend is Backend.GCS:
        return CloudObjectStore(GcsOptions(key_prefix=settings.key_prefix, **_values(settings.gcs)))
    if settings.backend is Backend.AZURE:
        return CloudObjectStore(
            AzureOptions(key_prefix=settings.key_prefix, **_values(settings.azure))
        )
    if settings.backend is Backend.FILESYSTEM:
        return FilesystemObjectStore(settings.filesystem.root)
    options = s3_options(settings.s3, settings.key_prefix)
    # The S3 client may split overlong keys, and then writes a record of that to the bucket. Even a
    # read of a long key can cause that write, which a read-only service must not make.
    return S3ObjectStore(replace(options, marks_split_keys=not settings.read_only))


def _bulk_store(settings: StorageSettings) -> Store:
    """Creates a second client of the configured store, for reading many manifests at once.

    It has more connections, does not hedge (duplicate) slow requests, and is only for reading.
    """
    usual_connections, _ = _request_settings(settings)
    connections = usual_connections * _BULK_CONNECTIONS_FACTOR
    if settings.backend is Backend.S3:
        options = s3_options(settings.s3, settings.key_prefix)
        return S3BulkReader(
            replace(options, connections=connections, hedge_ratio=0, marks_split_keys=False)
        )
    changes = {}
    if settings.backend is not Backend.FILESYSTEM:
        # The backend's name, "gcs" or "azure", is also the name of its group of settings.
        name = str(settings.backend)
        group = getattr(settings, name)
        changes[name] = group.model_copy(update={"connections": connections, "hedge_ratio": 0})
    return object_store(settings.model_copy(update=changes))


def _request_settings(settings: StorageSettings) -> tuple[int, float]:
    """Returns the backend's `connections` and `hedge_ratio`; S3's defaults for the filesystem."""
    groups: dict[Backend, S3Settings | CloudSettings] = {
        Backend.S3: settings.s3,
        Backend.GCS: settings.gcs,
        Backend.AZURE: settings.azure,
    }
    group = groups.get(settings.backend) or S3Settings()
    return group.connections, group.hedge_ratio


def _values(settings: S3Settings | CloudSettings) -> dict[str, Any]:
    return {
        name: value.get_secret_value() if isinstance(value, SecretStr) else value
        for name, value in settings
    }


def _is_self_hosted(settings: StorageSettings) -> bool:
    if settings.backend is Backend.S3:
        return not is_of_provider(settings.s3.endpoint)
    return settings.backend is Backend.FILESYSTEM


def store_location(settings: StorageSettings) -> str:
    """Returns the store's bucket or directory and its key prefix, as a URL.

    The endpoint is left out, because instances of the service may reach one bucket by different
    addresses.
    """
    if settings.backend is Backend.FILESYSTEM:
        return f"file://{settings.filesystem.root.absolute()}/{settings.key_prefix}"
    if settings.backend is Backend.GCS:
        return f"gs://{settings.gcs.bucket}/{settings.key_prefix}"
    if settings.backend is Backend.AZURE:
        return f"az://{settings.azure.container}/{settings.key_prefix}"
    return f"s3://{settings.s3.bucket}/{settings.key_prefix}"


def store_address(settings: StorageSettings) -> str:
    """Returns a string that tells apart two stores with the same bucket name and key prefix.

    The string is the store's endpoint or account, or the inode of a directory. It holds no
    credentials.
    """
    if settings.backend is Backend.FILESYSTEM:
        # The inode reveals another volume at the same path. Unlike the device number, it survives a restart.
        root = settings.filesystem.root
        with suppress(OSError):  # The store's health check reports an unusable directory.
            if not settings.read_only:
                root.mkdir(parents=True, exist_ok=True)
            return str(root.stat().st_ino)
        return ""
    if settings.backend is Backend.GCS:
        return settings.gcs.endpoint or ""
    if settings.backend is Backend.S3:
        return settings.s3.endpoint
    azure = settings.azure
    if azure.connection_string is None:
        return f"{azure.account} {azure.endpoint}"
    fields = azure.connection_string.get_secret_value().strip().lower().split(";")
    return " ".join(
        field for field in fields if field.startswith(("accountname=", "blobendpoint="))
    )


async def metadata_channel(
    settings: StorageSettings, stack: AsyncExitStack, cluster: ClusterIdentity
) -> Channel | None:
    """Opens a channel to the metadata service until `stack` closes; None if none is configured."""
    if settings.metadata.endpoints in ("", ALONE):
        return None
    channel = connect(
        settings.metadata.endpoints,
        settings=settings.metadata.client,
        identity=cluster,
        is_source=True,
    )
    return await stack.enter_async_context(channel)


async def _learn_cluster(metadata_service: Channel, store_identity: StoreIdentity) -> None:
    """Asks the metadata service for the cluster's identity, and checks the store against it.

    The server runs this before it serves a caller. So if the database was just replaced, a
    mismatch with the store is found first.
    """
    await refresh_identity(metadata_service)
    if store_identity.owner is not None:
        await store_identity.require_store()
        await store_identity.owner.refresh()


async def refuse_wrong_store(storage: RemoteStorage) -> None:
    """Checks the safeguards and the store's identity once, at start-up.

    An outage does not prevent the start, because the periodic checks retry.

    Raises:
        InvalidConfigurationError: The store does not match the metadata service, or this process
            lacks a safeguard.
    """
    checks = [guard.refresh for guard in (storage.safeguards, storage.identity) if guard]
    with suppress(TimeoutError):
        async with asyncio.timeout(_STARTUP_CHECK_S):
            for check in checks:
                with suppress(AquiferError):
                    await check()
                if storage.refusal is not None:
                    raise InvalidConfigurationError(storage.refusal)


def _safeguards(
    settings: StorageSettings, objects: ObjectStore, metadata: Channel | None, ring: KeyRing | None
) -> Safeguards:
    """Builds the safeguards check from the protections that this process has."""
    is_enabled = {
        Safeguard.SSE: settings.backend is Backend.S3 and settings.s3.sse != "none",
        Safeguard.METADATA: metadata is not None,
    }
    return Safeguards(
        objects, settings.key_prefix, [name for name in is_enabled if is_enabled[name]], ring
    )


async def work_limits(settings: StorageSettings, stack: AsyncExitStack) -> WorkLimits:
    """Returns the work limits, and keeps reloading them from the limits file until `stack` closes.

    Raises:
        InvalidConfigurationError: The file is invalid at start-up. A later error is logged, and the
            previous limits stay.
    """
    limits = WorkLimits()
    if settings.limits_file is not None:
        file = LimitsFile(settings.limits_file, limits)
        await file.reload()
        loop = SupervisedLoop(
            "limits file", file.reload, interval_s=settings.limits_check_interval_s
        )
        await stack.enter_async_context(loop)
    return limits


def key_ring(settings: StorageSettings) -> KeyRing | None:
    """The key ring, if segments are encrypted."""
    path = settings.encryption.key_ring_file
    return None if path is None else FileKeyRing(path)


def disk_cache(settings: StorageSettings) -> DiskCache | None:
    """The disk cache, if there is one."""
    folder = settings.disk_cache.folder
    return None if folder is None else DiskCache(folder, settings.disk_cache.capacity_bytes)


def s3_options(settings: S3Settings, key_prefix: str = "") -> S3Options:
    """Converts the settings to the adapter's options.

    The adapter must know what the operator has set, so two defaults are not passed on. The default
    region becomes None. The default access keys become empty, unless the provider is "static".
    """
    given = settings.model_fields_set
    keys_are_given = bool(given & {"access_key", "secret_key"})
    has_keys = settings.credentials_provider == "static" or keys_are_given
    converted: dict[str, Any] = {
        "region": settings.region if "region" in given else None,
        "ca_file": settings.ca_file and str(settings.ca_file),
        "credentials_file": settings.credentials_file and str(settings.credentials_file),
    }
    if not has_keys:
        converted |= {"access_key": "", "secret_key": ""}
    return S3Options(key_prefix=key_prefix, **_values(settings) | converted)


def storage_options(settings: StorageSettings) -> StorageOptions:
    """Converts the settings to the domain's options."""
    copying, reading = settings.copying, settings.reading
    return StorageOptions(
        chunk_size_bytes=copying.chunk_size_bytes,
        codec=copying.codec,
        zstd_level=copying.zstd_level,
        topics={
            pattern: TopicOptions(
                codec=topic.codec,
                zstd_level=topic.zstd_level,
                chunk_size_bytes=topic.chunk_size_bytes,
            )
            for pattern, topic in copying.topics.items()
        },
        cpu_threads=copying.cpu_threads,
        part_size_bytes=copying.part_size_bytes,
        single_put_max_bytes=copying.single_put_max_bytes,
        parallel_parts=copying.parallel_parts,
        copy_timeout_s=copying.timeout_s,
        upload_budget_bytes=copying.budget_bytes,
        chunk_cache_bytes=reading.chunk_cache_bytes,
        read_ahead_bytes=reading.read_ahead_bytes,
        read_size_bytes=reading.read_size_bytes,
        read_timeout_s=reading.read_timeout_s,
    )
