"""The real S3 server behind a proxy that has the habits of other stores."""

import io

import builders
import pytest
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.runtime.clock import SystemClock
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.errors import RefusedByStoreError, UnsupportedByStoreError
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.domain.maintenance.store_check import Outcome, StoreCheck
from aquifer_storage.domain.maintenance.store_checks import STORE_CHECKS
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.remote_storage import RemoteStorage
from contract.remote_storage_manager import copied, joined
from fixtures.faulty_s3 import Fault
from fixtures.http_stub import http_stub
from fixtures.storage.key_rings import new_key_ring
from fixtures.storage.s3_relatives import like_b2, like_ceph, like_gcs, like_r2, matching_nothing

PREFIX, KEY = "p/", "p/key"
RELATIVES = [like_ceph, like_r2, like_b2, like_gcs]
CONDITIONS = {"conditional-put", "conditional-upload", "conditional-replace"}
DENIED = Fault(status=403, code="AccessDenied")
LOG = builders.renumbered_log(100_000, builders.record_batch(100, 16, 500), 100)


@pytest.fixture
def store(behind_proxy):
    return behind_proxy(key_prefix=PREFIX, retry_timeout_s=1)


@pytest.fixture
def write_beside(s3_server, bucket):
    """Writes as another process would."""
    return lambda data: s3_server.client().put_object(bucket, KEY, io.BytesIO(data), len(data))


async def findings(store, checks=STORE_CHECKS):
    check = StoreCheck(store, store, checks, clock=SystemClock(), key_prefix=PREFIX)
    return {each.name: each async for each in check.run() if each.outcome is not Outcome.OK}


@pytest.mark.wide
@pytest.mark.parametrize("habit", RELATIVES)
async def test_the_check_finds_the_store_usable(store, faulty_s3, habit):
    faulty_s3.habit = habit
    found = await findings(store)
    assert set(found) <= (CONDITIONS if habit in (like_b2, like_gcs) else set()), found
    assert all(each.outcome is Outcome.DEGRADED for each in found.values()), found


@pytest.mark.parametrize("habit", RELATIVES)
async def test_a_segment_is_copied_rewrapped_read_and_deleted(store, faulty_s3, tmp_path, habit):
    faulty_s3.habit = habit
    ring = new_key_ring(tmp_path)
    storage = RemoteStorage(
        store,
        options=StorageOptions(),
        key_prefix=PREFIX,
        writer_version="1",
        key_ring=FileKeyRing(ring.path),
    )
    metadata = await copied(storage, builders.segment(LOG))
    ring.put("another")
    ring.activate("another")
    assert (await storage.rewrap_segment(metadata)).is_rewrapped
    assert (await storage.describe_segment(metadata)).key_id == "another"
    assert await joined(storage.fetch_log_segment(metadata, 0)) == LOG
    await storage.delete_log_segment_data(metadata)
    assert [each async for each in store.list_objects(PREFIX)] == []


@pytest.mark.parametrize("habit", RELATIVES)
async def test_the_first_write_of_a_process_can_be_a_replacement(
    store, faulty_s3, write_beside, habit
):
    """The process does not know yet which checksums the store takes."""
    faulty_s3.habit = habit
    write_beside(b"old")
    assert await store.replace(KEY, b"new", found=b"old")
    assert await store.get(KEY) == b"new"


@pytest.mark.parametrize("is_bare", [False, True], ids=["before quoted", "before bare"])
async def test_a_concurrent_write_survives_both_forms_of_etag(
    store, faulty_s3, write_beside, is_bare
):
    def overtaken(operation, headers):
        if "If-Match" in headers and is_bare == ('"' not in headers["If-Match"]):
            write_beside(b"theirs")
        return like_ceph(operation, headers)

    write_beside(b"old")
    faulty_s3.habit = overtaken
    assert not await store.replace(KEY, b"ours", found=b"old")
    assert await store.get(KEY) == b"theirs"
    assert faulty_s3.requests["put_object"] == 1 + is_bare


async def test_the_check_fails_a_store_that_replaces_nothing(store, faulty_s3):
    faulty_s3.habit = matching_nothing
    found = await findings(store, [each for each in STORE_CHECKS if each.name == "replace"])
    assert found["replace"].outcome is Outcome.FAILED
    assert "keys cannot be rotated" in found["replace"].message


async def test_a_denied_object_is_missing_only_if_a_listing_says_so(store, faulty_s3):
    await store.put(KEY, b"1")
    faulty_s3.fail("get_object", "head_object", fault=DENIED)
    for look_up in (store.get, store.size_bytes, store.is_stamped):
        with pytest.raises(RefusedByStoreError):
            await look_up(KEY)
    missing = KEY[:-1]
    assert await store.size_bytes(missing) is None
    with pytest.raises(RemoteResourceNotFoundError):
        await store.get(missing)
    faulty_s3.fail("list_objects", fault=DENIED)
    with pytest.raises(RefusedByStoreError):
        await store.size_bytes(missing)


async def test_an_object_written_after_its_denial_is_read(store, faulty_s3):
    await store.put(KEY, b"1")
    faulty_s3.fail("get_object", fault=DENIED, times=1)
    assert await store.get(KEY) == b"1"


async def test_a_listing_that_repeats_its_first_page_ends():
    rows = "".join(f"<Contents><Key>{key}</Key><Size>1</Size></Contents>" for key in "ab")
    with http_stub(lambda request: (200, f"<R><Name>bucket</Name>{rows}</R>")) as (url, _):
        store = S3ObjectStore(
            S3Options(endpoint=url, bucket="bucket", access_key="a", secret_key="s")
        )
        listing = store.list_in_pages("", 2)
        assert [(await anext(listing)).key for _ in range(2)] == ["a", "b"]
        with pytest.raises(UnsupportedByStoreError, match="start-after"):
            await anext(listing)
        await store.close()
