"""The periodic work of the service."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from aquifer_core.errors import AquiferError
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_storage.adapters.cloud.store import CloudObjectStore
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.adapters.sweep_record import recorded
from aquifer_storage.domain.kept_start_copies import KeptStartCopies
from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.domain.limits.work_limits import Work, WorkLimits
from aquifer_storage.domain.maintenance.leftover_sweeper import LeftoverSweeper
from aquifer_storage.domain.maintenance.metadata_view import MetadataView
from aquifer_storage.domain.maintenance.stalled_deletions import StalledDeletions
from aquifer_storage.domain.maintenance.store_identity import StoreIdentity
from aquifer_storage.domain.maintenance.upload_sweeper import UploadSweeper
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.ownership.safeguards import Safeguards
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.purge import TrashPurge
from aquifer_storage.domain.write.upload_claims import UploadClaims
from aquifer_storage.settings import StorageSettings

_SWEEP_DEADLINE_S: Final = 3600.0
_REST_PER_COPY_TIME: Final = 20
_MAX_REST_S: Final = 600.0

type Store = S3ObjectStore | CloudObjectStore | FilesystemObjectStore
type Guard = Callable[[], Awaitable[None]] | None
"""Raises unless the store may be changed."""


def safeguard_checking(
    settings: StorageSettings, safeguards: Safeguards, storage: RemoteStorage
) -> SupervisedLoop:
    """Returns the loop that keeps the safeguards, such as encryption, in step with the store.

    The store has a record of the safeguards that every writer must have. Each run rereads that
    record, to which other instances of the service may have added. `require_identity` then adds
    this instance's safeguards to the record, so that the first write need not do so.
    """

    async def check() -> None:
        await safeguards.refresh()
        with suppress(AquiferError):  # The other loops and the probes report the error.
            await storage.require_identity()

    interval_s = settings.metadata.interval_s
    return SupervisedLoop("safeguards", check, interval_s=interval_s, backoff_max_s=interval_s)


def metadata_loops(
    settings: StorageSettings,
    metadata: MetadataView,
    identity: StoreIdentity,
    storage: RemoteStorage,
) -> list[SupervisedLoop]:
    """Returns the loops that depend on the metadata service.

    They recheck the store's identity, finish stalled deletions, and refresh the bucket's record of
    which database owns the cluster. A read-only service has only the first.
    """
    metadata_settings = settings.metadata
    deletions = StalledDeletions(
        metadata,
        storage.delete_segment,
        SystemClock(),
        min_age_s=metadata_settings.deletion_stalled_after_s,
    )
    loop = partial(
        SupervisedLoop,
        interval_s=metadata_settings.interval_s,
        backoff_min_s=1.0,
        run_deadline_s=_SWEEP_DEADLINE_S,
    )
    loops = [loop("store identity", identity.refresh)]
    if not settings.read_only:
        loops.append(loop("stalled deletions", deletions.finish))
    if (owner := identity.owner) is not None:

        async def refresh_owner_record() -> None:
            await identity.require_store()
            await owner.refresh()

        # A recovery writes a challenge to the bucket to see whether the owner is alive, and this
        # loop answers it. The backoff is short, so that the loop does not miss a challenge.
        retry_s = min(1.0, metadata_settings.interval_s)
        loops.append(
            loop(
                "cluster owner",
                refresh_owner_record,
                backoff_min_s=retry_s,
                backoff_max_s=metadata_settings.interval_s,
            )
        )
    return loops


def _guarded(require: Guard, sweep: Callable[[], Awaitable[int]]) -> Callable[[], Awaitable[int]]:
    """Returns a sweep that first checks that the store may be changed."""

    async def run() -> int:
        if require is not None:
            await require()
        return await sweep()

    return run


def trash_purging(purge: TrashPurge, require: Guard) -> SupervisedLoop:
    """The loop that erases segments whose time in the trash has ended."""
    return SupervisedLoop(
        "trash purge",
        _guarded(require, purge.erase_due),
        interval_s=2.0,
        backoff_min_s=2.0,
        backoff_max_s=600.0,
        run_deadline_s=_SWEEP_DEADLINE_S,
    )


def kept_start_copying(copies: KeptStartCopies) -> SupervisedLoop:
    """Returns the loop that copies the kept starts to the bucket.

    After each copy it rests in proportion to the time that the copy took.
    """
    clock = SystemClock()

    async def copy() -> None:
        begun_s = clock.monotonic_s()
        await copies.save()
        await clock.sleep(min(_MAX_REST_S, _REST_PER_COPY_TIME * (clock.monotonic_s() - begun_s)))

    return SupervisedLoop(
        "copy of kept starts", copy, interval_s=30.0, run_deadline_s=_SWEEP_DEADLINE_S
    )


def upload_sweeping(settings: StorageSettings, objects: Store, require: Guard) -> SupervisedLoop:
    """The loop that aborts the uploads of crashed processes."""
    copying = settings.copying
    sweep: Callable[[], Awaitable[int]]
    if not isinstance(objects, FilesystemObjectStore):
        claims = UploadClaims(objects, settings.key_prefix)
        sweep = UploadSweeper(claims, objects, older_than_s=copying.sweep_uploads_after_s).sweep
    else:
        sweep = partial(objects.abort_stale_uploads, copying.sweep_uploads_after_s)
    return SupervisedLoop(
        "upload sweeper",
        _guarded(require, sweep),
        interval_s=copying.sweep_interval_s,
        run_deadline_s=max(copying.sweep_interval_s, _SWEEP_DEADLINE_S),
    )


def leftover_sweeper(
    settings: StorageSettings, objects: Store, limits: WorkLimits, metadata: MetadataView | None
) -> LeftoverSweeper:
    """Builds the sweeper that deletes the objects of failed copies, within the deletion limits."""
    return LeftoverSweeper(
        LimitedObjectStore(objects, limits, Work.DELETE),
        objects,
        ObjectKeys(settings.key_prefix),
        older_than_s=settings.copying.sweep_objects_after_s,
        metadata=metadata,
    )


def leftover_sweeping(
    settings: StorageSettings,
    objects: Store,
    limits: WorkLimits,
    require: Guard = None,
    metadata: MetadataView | None = None,
    *,
    purge: TrashPurge | None = None,
) -> SupervisedLoop:
    """Returns the loop that deletes the objects left by failed copies.

    Each run first calls `require`, which raises unless the store may be changed. If `purge` is
    given, the run then repairs the trash's pins. A pin records that a restored segment still uses
    a deleted segment's data, which the sweep would otherwise take for a leftover.
    """
    copying = settings.copying
    sweeper = leftover_sweeper(settings, objects, limits, metadata)

    async def sweep() -> int:
        if purge is not None:
            await purge.repair_pins()
        return await sweeper.sweep()

    return SupervisedLoop(
        "leftover sweeper",
        _guarded(require, recorded(sweep, objects.backend)),
        interval_s=copying.sweep_objects_interval_s,
        run_deadline_s=max(copying.sweep_objects_interval_s, _SWEEP_DEADLINE_S),
    )
