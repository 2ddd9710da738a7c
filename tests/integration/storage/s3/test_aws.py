"""Credential providers and S3 error codes. Every endpoint is a stub on the loopback."""

import asyncio
import json
import threading
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from urllib.parse import parse_qs, urlsplit

import pytest
from aquifer_core.errors import InvalidConfigurationError, RemoteStorageUnavailableError
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.settings import load_settings
from aquifer_storage.adapters.s3.aws_credentials import aws_provider
from aquifer_storage.adapters.s3.errors import RefusedByStoreError, UploadGoneError
from aquifer_storage.app import object_store
from aquifer_storage.settings import PREFIX, StorageSettings
from fixtures.http_stub import http_stub
from fixtures.polling import eventually

SOURCES = ("web_identity", "container", "instance")


class Issuer(SystemClock):
    """STS, container agent and IMDSv2 in one, with a clock that the test moves. Credentials last ten minutes."""

    def __init__(self):
        self.time_s, self.issued, self.token = 4_000_000_000, 0, "token-one"
        self.is_up, self.unblocked = True, threading.Event()
        self.unblocked.set()

    def now_ms(self):
        return self.time_s * 1000

    def monotonic_s(self):
        return self.time_s

    def respond(self, request):
        self.unblocked.wait(60)
        if request.command == "PUT":
            return 200, self.token
        query = parse_qs(urlsplit(request.path).query)
        tokens = (
            request.headers["Authorization"],
            request.headers["X-aws-ec2-metadata-token"],
            *query.get("WebIdentityToken", ()),
        )
        if not self.is_up or self.token not in tokens:
            return 403, ""
        if request.path.endswith("/security-credentials/"):
            return 200, "role\n"
        self.issued += 1
        expiry = datetime.fromtimestamp(self.time_s + 600, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        fields = {
            "AccessKeyId": f"key{self.issued}",
            "SecretAccessKey": "s",
            "Token": "session",
            "SessionToken": "session",
            "Expiration": expiry,
        }
        if request.command == "GET":
            return 200, json.dumps(fields)
        body = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        return (
            200,
            (
                f"<R><AssumeRoleWithWebIdentityResult><Credentials>{body}</Credentials></AssumeRoleWithWebIdentityResult></R>"
            ),
        )


@pytest.fixture
def issuer(monkeypatch, tmp_path):
    issuer = Issuer()
    issuer.file = tmp_path / "token"
    issuer.file.write_text(f"{issuer.token}\n")
    with http_stub(issuer.respond) as (issuer.url, issuer.requests):
        for name in ("WEB_IDENTITY_TOKEN_FILE", "CONTAINER_AUTHORIZATION_TOKEN_FILE"):
            monkeypatch.setenv(f"AWS_{name}", str(issuer.file))
        for name in (
            "ENDPOINT_URL_STS",
            "CONTAINER_CREDENTIALS_FULL_URI",
            "EC2_METADATA_SERVICE_ENDPOINT",
        ):
            monkeypatch.setenv(f"AWS_{name}", issuer.url)
        for name, value in {
            "ACCESS_KEY_ID": "env",
            "SECRET_ACCESS_KEY": "s",
            "SESSION_TOKEN": "session",
            "REGION": "eu-west-1",
        }.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        yield issuer


@pytest.fixture
def opened(monkeypatch):
    @asynccontextmanager
    async def open_store(*responses, **settings):
        script = iter(responses)
        with http_stub(lambda request: next(script, (200, ""))) as (url, requests):
            for name, value in {"endpoint": url, **settings}.items():
                monkeypatch.setenv(f"{PREFIX}S3__{name.upper()}", value)
            store = object_store(load_settings(StorageSettings, PREFIX))
            try:
                yield store, requests
            finally:
                await store.close()

    return open_store


@pytest.mark.parametrize("source", [*SOURCES, "environment"])
async def test_requests_are_signed_by_the_chosen_source(issuer, opened, source):
    async with opened(credentials_provider=source) as (store, requests):
        await asyncio.gather(*(store.get("key") for _ in range(4)))
    key = "env" if source == "environment" else "key1"
    assert all(f"Credential={key}/" in each.headers["Authorization"] for each in requests)
    assert "/eu-west-1/s3/" in requests[0].headers["Authorization"]
    assert requests[0].headers["X-Amz-Security-Token"] == "session"
    methods = {"web_identity": ["POST"], "container": ["GET"], "instance": ["PUT", "GET", "GET"]}
    assert [each.command for each in issuer.requests] == methods.get(source, [])


async def test_the_default_ignores_aws_variables(issuer, opened):
    async with opened() as (store, requests):
        await store.get("key")
    assert "Credential=aquifer/" in requests[0].headers["Authorization"]
    assert not issuer.requests


@pytest.mark.parametrize("source", SOURCES)
def test_credentials_are_renewed_early_and_outlast_an_outage(issuer, source):
    provider = aws_provider(source, issuer.url, clock=issuer)
    assert provider.retrieve().access_key == "key1"
    issuer.token = "token-two"
    issuer.file.write_text(issuer.token)
    issuer.time_s += 301
    assert provider.retrieve().access_key == "key2"
    issuer.is_up = False
    issuer.time_s += 590
    assert provider.retrieve().access_key == "key2"
    issuer.time_s += 11
    with pytest.raises(RemoteStorageUnavailableError, match="403") as raised:
        provider.retrieve()
    assert issuer.token not in raised.value.message
    issuer.is_up = True
    issuer.time_s += 2
    assert provider.retrieve().access_key == "key3"


async def test_the_event_loop_runs_during_a_refresh(issuer, opened):
    issuer.unblocked.clear()
    async with opened(credentials_provider="container") as (store, _):
        reading = asyncio.create_task(store.get("key"))
        await eventually(lambda: issuer.requests)
        issuer.unblocked.set()
        await reading
    assert len(issuer.requests) == 1


@pytest.mark.parametrize(
    "settings",
    [
        {"credentials_provider": "container", "access_key": "a"},
        {"credentials_provider": "container", "credentials_endpoint": "127.0.0.1"},
        {"credentials_endpoint": "http://127.0.0.1"},
        {"sse_kms_key_id": "key"},
    ],
)
def test_settings_that_cannot_take_effect_are_rejected(issuer, settings):
    with pytest.raises(InvalidConfigurationError):
        object_store(StorageSettings(s3=settings))


async def test_a_store_that_ignores_encryption_fails_the_write(opened):
    async with opened(sse="s3") as (store, _):
        with pytest.raises(RefusedByStoreError, match="encryption"):
            await store.put("key", b"1")


def error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>"


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (500, "InternalError"),
        (503, "SlowDown"),
        (400, "RequestTimeout"),
        (409, "OperationAborted"),
        (409, "ConditionalRequestConflict"),
        (400, "KMS.ThrottlingException"),
    ],
)
async def test_transient_errors_are_retried(opened, status, code):
    async with opened(error(status, code), (200, "data")) as (store, _):
        assert await store.get("key") == b"data"


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (409, "ConditionalRequestConflict", UploadGoneError),
        (200, "NoSuchUpload", UploadGoneError),
        (200, "AccessDenied", RefusedByStoreError),
        (400, "KMS.DisabledException", RefusedByStoreError),
        (400, "IllegalLocationConstraintException", RefusedByStoreError),
        (403, "AllAccessDisabled", RefusedByStoreError),
    ],
)
async def test_a_completion_that_cannot_succeed_is_not_retried(opened, status, code, expected):
    async with opened(error(status, code)) as (store, requests):
        with pytest.raises(expected):
            await store.request(
                "complete_upload",
                "key",
                lambda client: client.complete_upload("key", "id", [], replace=False),
            )
    assert len(requests) == 1
