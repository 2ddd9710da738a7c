"""Every path that deletes or aborts needs proof that Aquifer wrote the object."""

import io
from dataclasses import replace

import builders
import pytest
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_core.runtime.clock import SystemClock
from aquifer_storage.domain.maintenance.leftover_sweeper import LeftoverSweeper
from aquifer_storage.domain.maintenance.store_check import Outcome, StoreCheck
from aquifer_storage.domain.maintenance.store_checks import STORE_CHECKS
from aquifer_storage.domain.manifest.codec import encode_abandoned
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.write.upload_claims import UploadClaims
from contract.remote_storage_manager import copied, joined
from fixtures.storage.hooked_object_store import COPY_OPTIONS, HookedObjectStore
from structlog.testing import capture_logs

KEYS = ObjectKeys()


@pytest.fixture(params=["s3", "filesystem"])
def store(request, behind_proxy, files):
    return behind_proxy() if request.param == "s3" else files


@pytest.fixture
def write_unstamped(store, s3_server, bucket, tmp_path):
    def write(key, data=b"foreign"):
        if store.backend == "s3":
            s3_server.client().put_object(bucket, key, io.BytesIO(data), len(data))
        else:
            (tmp_path / key).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / key).write_bytes(data)

    return write


def storage_on(store, key_prefix="", options=None):
    return RemoteStorage(
        store,
        options=options or StorageOptions(manifest_bundle_max_bytes=1),
        writer_version="test",
        key_prefix=key_prefix,
        claim_uploads=True,
    )


async def contents(store):
    return {each.key: await store.get(each.key) async for each in store.list_objects("")}


@pytest.mark.parametrize(
    "manifest",
    [None, b'{"version": 1}', encode_abandoned("left over")],
    ids=["none", "foreign", "mark"],
)
async def test_foreign_objects_under_our_keys_are_reported_and_kept(
    store, write_unstamped, manifest
):
    metadata = builders.segment().metadata
    keys = KEYS.of(metadata)
    write_unstamped(keys.log)
    write_unstamped(keys.indexes)
    if manifest:
        write_unstamped(keys.manifest, manifest)
    before = await contents(store)
    with capture_logs() as logs:
        assert await LeftoverSweeper(store, store, KEYS, older_than_s=-60).sweep() == 0
        await storage_on(store).delete_log_segment_data(metadata)
    assert await contents(store) == before
    reports = [each for each in logs if each["event"] == "unproven_objects_kept"]
    assert [keys.log in each["examples"] for each in reports] == [True, True]


@pytest.mark.parametrize("failing", [".indexes", ".log", ".manifest"])
async def test_an_interrupted_deletion_of_an_unstamped_segment_can_be_repeated(
    store, write_unstamped, failing
):
    metadata = await copied(storage_on(store), builders.segment())
    for key, data in (await contents(store)).items():
        await store.delete([key])
        write_unstamped(key, data)
        assert await store.is_stamped(key) is False

    async def fail(operation, key):
        if operation == "delete" and key.endswith(failing):
            raise RemoteStorageUnavailableError("down")

    with pytest.raises(RemoteStorageUnavailableError):
        await storage_on(HookedObjectStore(store, fail)).delete_log_segment_data(metadata)
    await storage_on(store).delete_log_segment_data(metadata)
    assert await contents(store) == {}


async def test_multipart_objects_are_stamped(store):
    upload = await store.start_upload("object", 5 << 20)
    await upload.put_part(1, b"part")
    assert await store.is_stamped("object") is None
    await upload.complete()
    assert await store.is_stamped("object") is True


async def test_a_copy_claims_its_upload_before_starting_it(objects):
    claimed = []

    async def observe(operation, key):
        if operation == "start_upload":
            claimed.append(await UploadClaims(objects, "").is_claimed(key))

    objects.before = observe
    await copied(storage_on(objects, options=COPY_OPTIONS), builders.segment(size_bytes=90_000))
    assert claimed == [True]


async def test_an_upload_is_reported_and_kept_unless_claimed(behind_proxy):
    store, metadata = behind_proxy(), builders.segment().metadata
    key = KEYS.of(metadata).log
    await store.start_upload(key, 5 << 20)
    await storage_on(store).delete_log_segment_data(metadata)
    checks = [each for each in STORE_CHECKS if each.name == "upload-ownership"]
    _, result, _ = [
        each async for each in StoreCheck(store, store, checks, clock=SystemClock()).run()
    ]
    assert result.outcome is Outcome.DEGRADED
    assert key in result.message
    await UploadClaims(store, "").claim(key)
    await storage_on(store).delete_log_segment_data(metadata)
    assert [each async for each in store.upload_keys("")] == []


async def test_the_store_check_deletes_only_its_own_runs(store, write_unstamped):
    write_unstamped(".aquifer-check/2024-notes")
    assert [each async for each in StoreCheck(store, store, [], clock=SystemClock()).run()]
    assert list(await contents(store)) == [".aquifer-check/2024-notes"]


async def test_listings_omit_other_programs_and_installations(files):
    """Scrub and rebuild act on what is listed."""
    ours = await copied(storage_on(files), builders.segment())
    for prefix in ("staging/", "staging-"):
        await copied(storage_on(files, prefix), builders.segment())
    await files.put("site/app.manifest", b"CACHE MANIFEST")
    listed = [each.metadata.segment_id async for each in storage_on(files).list_stored_segments()]
    assert listed == [ours.segment_id]


@pytest.mark.parametrize("length", [231, 232, 233, 249])
@pytest.mark.parametrize("prefix", ["", "p/", "p" * 300], ids=len)
async def test_long_topic_names_fit_the_file_system(files, tmp_path, prefix, length):
    tip = replace(builders.segment().metadata.topic_id_partition, topic="t" * length)
    segment, storage = builders.segment(partition=tip), storage_on(files, prefix)
    metadata = await copied(storage, segment)
    assert await joined(storage.fetch_log_segment(metadata, 0)) == segment.log
    folder = f"{tip.topic}-{tip.topic_id}/"
    for start in ("", f"{tip.topic}-", folder, f"{folder}{tip.partition}/"):
        assert len([each async for each in storage.list_stored_segments(start)]) == 1
    if len(prefix + folder) <= 256:
        assert (tmp_path / ObjectKeys(prefix).of(metadata).log).exists(), (
            "existing paths must not change"
        )
    await storage.delete_log_segment_data(metadata)
    assert await contents(files) == {}


@pytest.mark.parametrize("copied_from_minio", [False, True])
async def test_long_keys_stay_readable_in_other_stores(
    behind_proxy, s3_server, bucket, copied_from_minio
):
    key = f"{'t' * 272}/0/a.log"
    split = ["_aquifer/split-keys", f"{key[:254]}+/{key[254:]}"]
    for name in split if copied_from_minio else [key]:
        s3_server.client().put_object(bucket, name, io.BytesIO(b"1"), 1)
    assert (await contents(behind_proxy()))[key] == b"1"
