"""Missing features are detected and named on every kind of store."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
from aquifer_core.errors import InternalError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.runtime.clock import SystemClock
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.domain.maintenance.store_check import FOLDER, CheckResult, Outcome, StoreCheck
from aquifer_storage.domain.maintenance.store_checks import STORE_CHECKS
from aquifer_storage.domain.ports import ObjectInfo, ObjectUpload, Surcharge, Surcharges, Written
from fixtures.faulty_s3 import Fault, FaultyS3
from fixtures.storage.hooked_object_store import HookedObjectStore, HookedUpload

NAMES = ["reachable", *(check.name for check in STORE_CHECKS), "clean-up"]
HOUR_MS = 3_600_000


class SkewedClock(SystemClock):
    """A clock that is wrong."""

    skew_ms = 0

    def now_ms(self) -> int:
        return super().now_ms() + self.skew_ms


@pytest.fixture
def clock() -> SkewedClock:
    return SkewedClock()


@pytest.fixture
def s3(behind_proxy: Callable[..., S3ObjectStore]) -> S3ObjectStore:
    """The real store behind a proxy that may misbehave."""
    return behind_proxy(retry_timeout_s=0.2)


@pytest.fixture
async def files(tmp_path: Path) -> AsyncIterator[FilesystemObjectStore]:
    store = FilesystemObjectStore(tmp_path / "store")
    yield store
    await store.close()


@pytest.fixture(params=["s3", "filesystem"])
def store(
    request: pytest.FixtureRequest, s3: S3ObjectStore, files: FilesystemObjectStore
) -> S3ObjectStore | FilesystemObjectStore:
    return s3 if request.param == "s3" else files


async def checked(
    store: S3ObjectStore | FilesystemObjectStore, clock: SkewedClock, *only: str
) -> list[CheckResult]:
    checks = [each for each in STORE_CHECKS if not only or each.name in only]
    check = StoreCheck(store, store, checks, clock=clock, key_prefix="p/", deadline_s=20)
    return [result async for result in check.run()]


async def test_checks_that_are_given_up_leave_nothing(
    files: FilesystemObjectStore, clock: SkewedClock
) -> None:
    check = StoreCheck(files, files, STORE_CHECKS, clock=clock, key_prefix="p/")
    async with aclosing(check.run()) as results:
        async for result in results:
            if result.name == "checksums":
                assert [found async for found in files.list_objects("")]
                break
    assert [found async for found in files.list_objects("")] == []


def outcomes(results: Sequence[CheckResult], outcome: Outcome) -> list[str]:
    return [result.name for result in results if result.outcome is outcome]


@pytest.mark.wide
async def test_a_store_that_does_everything_passes_and_is_left_as_it_was(
    store: S3ObjectStore | FilesystemObjectStore, clock: SkewedClock
) -> None:
    await store.put("p/kept", b"1")
    results = await checked(store, clock)
    assert outcomes(results, Outcome.OK) == NAMES, results
    assert [(each.number, each.total) for each in results] == [
        (number, len(NAMES)) for number in range(1, len(NAMES) + 1)
    ]
    assert [found.key async for found in store.list_objects("")] == ["p/kept"]


async def test_old_check_objects_are_deleted_and_concurrent_ones_kept(
    store: S3ObjectStore | FilesystemObjectStore, clock: SkewedClock
) -> None:
    now_ms = clock.now_ms()
    crashed, running = (
        f"p/{FOLDER}{now_ms - ago_ms}-{'0' * 32}/o" for ago_ms in (2 * HOUR_MS, 1_000)
    )
    await store.put(crashed, b"1")
    await store.put(running, b"1")
    await checked(store, clock, "create")
    assert [found.key async for found in store.list_objects("")] == [running]


@pytest.mark.parametrize(("skew_ms", "text"), [(60_000, "60"), (-2_000_000, "ahead")])
async def test_a_wrong_clock_is_reported(
    files: FilesystemObjectStore, clock: SkewedClock, skew_ms: int, text: str
) -> None:
    clock.skew_ms = skew_ms
    (result,) = [each for each in await checked(files, clock, "clock") if each.name == "clock"]
    assert result.outcome is Outcome.DEGRADED
    assert text in result.message


@pytest.mark.parametrize(
    ("is_self_hosted", "put_ms", "is_suggested"),
    [(True, 3, True), (True, 40, False), (False, 3, False)],
)
async def test_free_requests_are_suggested_for_a_near_store_of_ones_own(
    files, is_self_hosted, put_ms, is_suggested
):
    clock, ticks = SkewedClock(), count(step=put_ms / 1000)
    clock.monotonic_s = ticks.__next__
    check = StoreCheck(files, files, STORE_CHECKS, clock=clock, is_self_hosted=is_self_hosted)
    (found,) = [each async for each in check.run(["write-latency"]) if each.name == "write-latency"]
    assert found.outcome is Outcome.OK
    assert f"takes {put_ms}.0 ms" in found.message
    assert ("diskless.wal.puts.per.second=1000" in found.message) == is_suggested


async def test_unreachable_store_ends_the_checks(
    s3: S3ObjectStore, clock: SkewedClock, faulty_s3: FaultyS3
) -> None:
    faulty_s3.fail(fault=Fault(status=503))
    (result,) = await checked(s3, clock)
    assert (result.name, result.outcome) == ("reachable", Outcome.FAILED)
    assert "503" in result.message


FAULTS = {
    "wrong bytes": ("get_object", Fault(wrong_bytes_at=0), "checksums"),
    "bodies cut short": ("get_object", Fault(truncated_to=0), "ranged-reads"),
    "no multipart": (
        "create_upload",
        Fault(status=501, code="NotImplemented"),
        "multipart",
    ),
    "403 for what is missing": (
        "head_object",
        Fault(status=403, code="AccessDenied"),
        "missing-objects",
    ),
    "no listing": ("list_objects", Fault(status=500, code="InternalError"), "listing"),
    "no deletion": ("delete_object", Fault(status=501, code="NotImplemented"), "deletion"),
    "uploads may not be listed": (
        "list_uploads",
        Fault(status=403, code="AccessDenied"),
        "deletion",
    ),
}


@pytest.mark.parametrize("given", FAULTS.values(), ids=FAULTS.keys())
async def test_a_store_that_cannot_be_used_fails_by_name(
    s3: S3ObjectStore, clock: SkewedClock, faulty_s3: FaultyS3, given: tuple[str, Fault, str]
) -> None:
    operation, fault, name = given
    faulty_s3.fail(operation, fault=fault, key_part=f"/{name}/")
    results = await checked(s3, clock, name, "clock")
    failed = [each for each in outcomes(results, Outcome.FAILED) if each != "clean-up"]
    assert failed == [name], results
    assert "clock" in outcomes(results, Outcome.OK)


async def test_a_store_without_upload_listing_is_usable(
    s3: S3ObjectStore, clock: SkewedClock, faulty_s3: FaultyS3
) -> None:
    faulty_s3.fail("list_uploads", fault=Fault(status=501, code="NotImplemented"))
    results = await checked(s3, clock)
    assert outcomes(results, Outcome.DEGRADED) == ["upload-listing", "upload-ownership"]
    assert outcomes(results, Outcome.FAILED) == []


class CarelessUpload(HookedUpload):
    """Replaces what is there."""

    async def complete(self) -> bool:
        await self._store.delete([self._key])
        return await super().complete()


class Careless(FilesystemObjectStore):
    """Knows no conditions, as some stores."""

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        return await self.put(key, data)

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        return await self.put(key, data)

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        upload = await super().start_upload(key, part_size_bytes)
        return CarelessUpload(HookedObjectStore(self), key, upload)


async def test_a_store_that_ignores_conditions_is_usable(
    tmp_path: Path, clock: SkewedClock
) -> None:
    store = Careless(tmp_path)
    results = await checked(store, clock)
    conditions = ["conditional-put", "conditional-upload", "conditional-replace"]
    assert outcomes(results, Outcome.DEGRADED) == conditions
    assert outcomes(results, Outcome.FAILED) == []
    await store.close()


class Costly(FilesystemObjectStore):
    """Has soft delete, and does not tell about replication."""

    async def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        assert [await self.size_bytes(key) for key in (kept_key, deleted_key)] == [1, None]
        return {Surcharge.SOFT_DELETE: "objects are kept", Surcharge.REPLICATION: None}


async def test_a_costly_setting_is_a_warning_and_an_unreadable_one_is_not_denied(
    tmp_path: Path, clock: SkewedClock
) -> None:
    store = Costly(tmp_path)
    results = await checked(store, clock, "versioning", "soft-delete", "replication")
    messages = {each.name: each.message for each in results}
    assert outcomes(results, Outcome.DEGRADED) == ["soft-delete"]
    assert "objects are kept" in messages["soft-delete"]
    assert "not verified" in messages["replication"]
    await store.close()


class Lagging(FilesystemObjectStore):
    """Lists what was there a write ago, and shows parts too early."""

    shown: tuple[ObjectInfo, ...] = ()

    async def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        now = tuple([found async for found in super().list_objects(prefix)])
        before, self.shown = self.shown, now
        for found in before:
            yield found

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        await self.put(key, b"early")
        return await super().start_upload(key, part_size_bytes)


class Limited(FilesystemObjectStore):
    """Each of its faults concerns one check."""

    async def put(self, key: str, data: Buffer) -> Written:
        if "t" * 249 in key:
            raise InternalError("too long")
        return await super().put(key, data)

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        if len(data) > 4 << 20:
            raise InternalError("too large")
        return Written.NOT if "/create/" in key else await super().create(key, data)

    async def is_stamped(self, key: str) -> bool | None:
        return not key.endswith("/multipart") and await super().is_stamped(key)

    async def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        async for found in super().list_objects(prefix):
            yield replace(found, modified_ms=found.modified_ms - HOUR_MS)

    async def list_in_pages(self, prefix: str, page_objects: int) -> AsyncIterator[ObjectInfo]:
        for found in [each async for each in self.list_objects(prefix)][:page_objects]:
            yield found


async def test_what_would_fail_later_is_found_now(tmp_path: Path, clock: SkewedClock) -> None:
    store = Limited(tmp_path)
    results = await checked(store, clock)
    await store.close()
    assert outcomes(results, Outcome.FAILED) == ["create", "large-bodies", "listing"]
    assert outcomes(results, Outcome.DEGRADED) == ["long-keys", "stamps", "object-ages"]
    messages = {each.name: each.message for each in results}
    assert "SINGLE_PUT_MAX_BYTES" in messages["large-bodies"]
    assert "several pages" in messages["listing"]
    assert "60 min old" in messages["object-ages"]


async def test_a_store_that_lags_fails(tmp_path: Path, clock: SkewedClock) -> None:
    store = Lagging(tmp_path)
    failed = outcomes(await checked(store, clock), Outcome.FAILED)
    assert {"consistency", "listing", "multipart", "multipart-abort"} <= set(failed)
    await store.close()
