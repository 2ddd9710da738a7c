"""The storage contracts on a real MinIO server under the documented policy, and the features that
only it offers in tests.
"""

import json
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_core.runtime.clock import SystemClock
from aquifer_storage.adapters.managers import S3RemoteStorageManager
from aquifer_storage.app import object_store
from aquifer_storage.domain.maintenance.store_check import Outcome, StoreCheck
from aquifer_storage.domain.maintenance.store_checks import STORE_CHECKS
from aquifer_storage.settings import StorageSettings
from contract.object_store import ObjectStoreContract
from contract.remote_storage_manager import RemoteStorageManagerContract
from fixtures.deployment.members import ROOT
from fixtures.storage.minio_server import KMS_KEY
from minio import MinioAdmin
from minio.commonconfig import Filter, Tag
from minio.credentials import StaticProvider
from minio.lifecycleconfig import Expiration, LifecycleConfig, NoncurrentVersionExpiration, Rule
from minio.versioningconfig import VersioningConfig

PREFIX = "cluster-a/"


@pytest.fixture
def bucket(minio_server):
    name = f"test-{uuid4().hex}"
    minio_server.client().make_bucket(name)
    return name


@pytest.fixture(scope="module")
def restricted(minio_server):
    """The keys of a user with the documented policy on every test bucket."""
    owner = StaticProvider(minio_server.access_key, minio_server.secret_key)
    admin = MinioAdmin(endpoint=minio_server.endpoint, credentials=owner, secure=False)
    policy = (ROOT / "deploy/minio/policy.json").read_text().replace(":::aquifer", ":::test-*")
    user, secret = uuid4().hex[:16], uuid4().hex
    admin.user_add(user, secret)
    admin.policy_add(user, policy=json.loads(policy))
    admin.policy_set(user, user=user)
    return {"access_key": user, "secret_key": secret}


@pytest.fixture
def opened(minio_server, bucket):
    @asynccontextmanager
    async def open_store(prefix=PREFIX, **changes):
        s3 = {
            "endpoint": minio_server.endpoint,
            "bucket": bucket,
            "access_key": minio_server.access_key,
            "secret_key": minio_server.secret_key,
        }
        store = object_store(StorageSettings(key_prefix=prefix, s3=s3 | changes))
        try:
            yield store
        finally:
            await store.close()

    return open_store


async def findings(store):
    check = StoreCheck(store, store, STORE_CHECKS, clock=SystemClock(), key_prefix=PREFIX)
    return {each.name: each async for each in check.run() if each.outcome is not Outcome.OK}


class TestObjectStore(ObjectStoreContract):
    @pytest.fixture
    async def objects(self, opened):
        async with opened() as store:
            yield store


class TestRemoteStorageManager(RemoteStorageManagerContract):
    @pytest.fixture
    async def rsm(self, minio_server, bucket, restricted):
        manager = S3RemoteStorageManager()
        await manager.configure(
            {
                "s3.endpoint": minio_server.endpoint,
                "s3.bucket": bucket,
                "s3.access.key": restricted["access_key"],
                "s3.secret.key": restricted["secret_key"],
                "key.prefix": PREFIX,
            }
        )
        yield manager
        await manager.close()


async def test_the_documented_policy_suffices_for_its_prefix_only(opened, restricted):
    async with opened(**restricted) as store:
        assert await findings(store) == {}
        assert [each async for each in store.list_objects(PREFIX)] == []
    async with opened("cluster-b/", **restricted) as store:
        with pytest.raises(RemoteStorageUnavailableError, match="AccessDenied"):
            await store.check()


async def test_the_check_reports_versioning(opened, minio_server, bucket, restricted):
    minio_server.client().set_bucket_versioning(bucket, VersioningConfig("Enabled"))
    async with opened(**restricted) as store:
        found = await findings(store)
    assert {name: each.outcome for name, each in found.items()} == {"versioning": Outcome.DEGRADED}


async def result_of(name, store):
    check = StoreCheck(store, store, STORE_CHECKS, clock=SystemClock(), key_prefix=PREFIX)
    [result] = [each async for each in check.run([name]) if each.name == name]
    return result


async def test_the_documented_policy_shows_what_suspended_versioning_keeps(
    opened, minio_server, bucket, restricted
):
    minio_server.client().set_bucket_versioning(bucket, VersioningConfig("Suspended"))
    async with opened(**restricted) as store:
        assert (await result_of("versioning", store)).keeping == ""


async def test_the_check_fails_for_a_rule_that_expires_own_objects(
    opened, minio_server, bucket, restricted
):
    expiring = {"expiration": Expiration(days=30)}
    noncurrent = {"noncurrent_version_expiration": NoncurrentVersionExpiration(noncurrent_days=1)}
    async with opened(**restricted) as store:
        for status, chosen, action, outcome in (
            ("Enabled", Filter(prefix=""), expiring, Outcome.FAILED),
            ("Enabled", Filter(prefix=f"{PREFIX}wal/"), expiring, Outcome.FAILED),
            ("Enabled", Filter(prefix=f"{PREFIX}orders"), expiring, Outcome.FAILED),
            ("Enabled", Filter(prefix=f"{PREFIX}orders-{'i' * 22}/0/"), expiring, Outcome.FAILED),
            ("Enabled", Filter(prefix=f"{PREFIX}access-logs/"), expiring, Outcome.OK),
            ("Enabled", Filter(prefix="cluster-b/"), expiring, Outcome.OK),
            ("Enabled", Filter(tag=Tag("kind", "scratch")), expiring, Outcome.OK),
            ("Enabled", Filter(prefix=""), noncurrent, Outcome.OK),
            ("Disabled", Filter(prefix=""), expiring, Outcome.OK),
        ):
            rule = Rule(status=status, rule_filter=chosen, rule_id="tidy", **action)
            minio_server.client().set_bucket_lifecycle(bucket, LifecycleConfig([rule]))
            result = await result_of("lifecycle", store)
            assert (result.outcome, result.is_unverified) == (outcome, False), rule
            assert ("'tidy' expires" in result.message) is (outcome is Outcome.FAILED)


@pytest.mark.parametrize(
    ("settings", "algorithm"),
    [({"sse": "s3"}, "AES256"), ({"sse": "kms", "sse_kms_key_id": KMS_KEY}, "aws:kms")],
)
async def test_every_kind_of_write_is_encrypted(opened, minio_server, bucket, settings, algorithm):
    async with opened(**settings) as store:
        await store.put("put", b"1")
        await store.create("created", b"1")
        upload = await store.start_upload("parts", 5 << 20)
        await upload.put_part(1, b"1")
        await upload.complete()
        for key in ("put", "created", "parts"):
            headers = minio_server.client().stat_object(bucket, key).metadata
            assert headers["x-amz-server-side-encryption"] == algorithm
        assert await findings(store) == {}


async def test_an_unknown_kms_key_stores_nothing(opened):
    async with opened(sse="kms", sse_kms_key_id="missing", retry_timeout_s=0.1) as store:
        with pytest.raises(RemoteStorageUnavailableError, match="KMS key"):
            await store.put("key", b"1")
        assert await store.size_bytes("key") is None


@pytest.mark.parametrize("length", [232, 233, 249])
async def test_long_topic_names_fit(opened, restricted, length):
    folder = f"{PREFIX}{'t' * length}-{'i' * 22}/"
    keys = [f"{folder}0/a.indexes", f"{folder}0/a.log"]
    async with opened(**restricted) as store:
        await store.create(keys[0], b"index")
        upload = await store.start_upload(keys[1], 5 << 20)
        await upload.put_part(1, b"log")
        assert await upload.complete()
        await store.start_upload(keys[1], 5 << 20)
    async with opened(**restricted) as store:
        for prefix in (f"{PREFIX}t", folder):
            assert [each.key async for each in store.list_objects(prefix)] == keys
        assert [await store.get(key) for key in keys] == [b"index", b"log"]
        assert await store.is_stamped(keys[1])
        is_marked = await store.size_bytes(f"{PREFIX}_aquifer/split-keys") is not None
        assert is_marked == (length > 232)
        assert await store.abort_uploads(keys[1]) == 1
        await store.delete(keys)
        assert [await store.size_bytes(key) for key in keys] == [None, None]
