"""`aquifer store check` against running services."""

import pytest
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_storage.app import running_server
from aquifer_storage.settings import CopySettings, S3Settings, StorageSettings
from fixtures.faulty_s3 import Fault, FaultyS3
from fixtures.stack.admin_command import AdminCommand
from fixtures.storage.object_store import S3Endpoint
from pydantic import SecretStr

pytestmark = pytest.mark.wide


@pytest.fixture
def settings(s3_server: S3Endpoint, bucket: str, faulty_s3: FaultyS3) -> StorageSettings:
    return StorageSettings(
        grpc=GrpcServerSettings(drain_grace_s=0.2),
        copying=CopySettings(single_put_max_bytes=6 << 20, part_size_bytes=5 << 20),
        s3=S3Settings(
            endpoint=faulty_s3.address,
            bucket=bucket,
            access_key=s3_server.access_key,
            secret_key=SecretStr(s3_server.secret_key),
            retry_timeout_s=0.2,
        ),
    )


def admin(server: GrpcServer) -> AdminCommand:
    return AdminCommand(storage=f"127.0.0.1:{server.port}")


async def test_a_usable_store_passes_and_what_it_hides_is_named(settings: StorageSettings) -> None:
    async with running_server(settings) as server:
        document = await admin(server).json("store", "check")
        assert document["ok"] is True
        assert document["failed"] == document["degraded"] == []
        assert {each["outcome"] for each in document["checks"]} == {"ok", "unverified"}
        assert "soft-delete" in document["unverified"]
        assert len(document["checks"]) > 10
        assert any("6 MiB" in each["message"] for each in document["checks"])
        shown = await admin(server).run("store", "check")
    assert shown.code == 0
    assert "conditional-put" in shown.out
    assert "the store can be used; not verified:" in shown.out


async def test_deficient_store_sets_exit_code(
    settings: StorageSettings, faulty_s3: FaultyS3
) -> None:
    """Each problem has its own message."""
    async with running_server(settings) as server:
        faulty_s3.fail("list_uploads", fault=Fault(status=501, code="NotImplemented"))
        document = await admin(server).json("store", "check")
        assert document["degraded"] == ["upload-listing", "upload-ownership"]
        faulty_s3.fail("create_upload", fault=Fault(status=501, code="NotImplemented"))
        outcome = await admin(server).run("store", "check")
        assert outcome.code == 1
        assert "the store cannot be used: multipart" in outcome.out
