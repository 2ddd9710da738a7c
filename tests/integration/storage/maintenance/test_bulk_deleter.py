"""Many objects are deleted together, and one object's trouble stays with it."""

import asyncio

import pytest
from aquifer_core.errors import PreconditionError, RemoteStorageUnavailableError
from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.limits.work_limits import WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.ownership.read_only_store import ReadOnlyObjectStore
from fixtures.faulty_s3 import Fault

KEYS = [f"wal/{number:02}" for number in range(12)]


async def left_after_deletion(store, **options):
    """The failures, after checking that exactly those objects are left."""
    for key in KEYS:
        await store.put(key, b"1")
    deleter = BulkDeleter(store, WorkLimits(), **{"max_requests": 4, "patience_s": 30, **options})
    failed = await deleter.delete([*KEYS, "wal/never-written"])
    await deleter.close()
    assert [each.key async for each in store.list_objects("")] == sorted(failed)
    return failed


async def test_s3_deletes_with_one_request(behind_proxy, faulty_s3):
    assert await left_after_deletion(behind_proxy()) == {}
    assert faulty_s3.requests["delete_objects"] == 1
    assert faulty_s3.requests["delete_object"] <= 1  # a store may not confirm the missing one


@pytest.mark.parametrize(
    "fault",
    [Fault(status=501, code="NotImplemented"), Fault(status=503), Fault(error_in_200=True)],
    ids=["unsupported", "busy", "error in 200"],
)
async def test_a_failed_bulk_request_is_replaced_by_single_ones(behind_proxy, faulty_s3, fault):
    faulty_s3.fail("delete_objects", fault=fault)
    faulty_s3.fail("delete_object", fault=Fault(status=403, code="AccessDenied"), key_part=KEYS[0])
    failed = await left_after_deletion(behind_proxy())
    assert list(failed) == [KEYS[0]]
    assert "AccessDenied" in failed[KEYS[0]].message


async def test_single_requests_run_together_up_to_the_limit(objects):
    running, most, full = set(), 0, asyncio.Event()

    async def wait_for_others(operation, key):
        nonlocal most
        if operation == "delete":
            running.add(key)
            if (most := max(most, len(running))) == 4:
                full.set()
            await full.wait()
            await asyncio.sleep(0)
            running.remove(key)

    objects.before = wait_for_others
    assert await left_after_deletion(objects) == {}
    assert most == 4


async def test_a_deletion_without_a_response_is_given_up(objects):
    async def hang(operation, key):
        await asyncio.Event().wait()

    objects.before = hang
    deleter = BulkDeleter(objects, WorkLimits(), max_requests=1, patience_s=0.01)
    failed = await deleter.delete(KEYS[:2])
    await deleter.close()
    assert [type(failed[key]) for key in KEYS[:2]] == [RemoteStorageUnavailableError] * 2


async def test_a_read_only_service_refuses_the_whole_call(files):
    deleter = BulkDeleter(ReadOnlyObjectStore(files, ""), WorkLimits(), max_requests=4)
    with pytest.raises(PreconditionError, match="read-only"):
        await deleter.delete(KEYS)


async def test_an_undeletable_cluster_manifest_does_not_fail_the_next_one(objects):
    async def refuse(operation, key):
        if operation == "delete" and key.endswith("01.json.gz"):
            raise RemoteStorageUnavailableError("it is locked")

    objects.before = refuse
    manifests = ClusterManifests(objects, "", objects.check)
    for sequence in range(1, 7):
        await manifests.put("cluster", sequence, b"manifest")
    assert [each.sequence for each in await manifests.stored()] == [6, 5, 4, 1]
