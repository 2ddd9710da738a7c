"""Both libraries against a scripted server: the failures and credentials that the emulators lack."""

import asyncio
import json
import threading
from contextlib import contextmanager
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_storage.adapters.cloud.options import AzureOptions, GcsOptions
from aquifer_storage.adapters.cloud.uploads import CloudUpload
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.errors import RefusedByStoreError
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.domain.ports import Surcharge
from fixtures.polling import eventually
from fixtures.storage.emulators import cloud_store
from fixtures.storage.key_rings import private_pem, rsa_key

OK = (200, {}, b"data")
JSON = {"Content-Type": "application/json"}
TOKEN = (200, JSON, b'{"access_token": "granted", "expires_in": 3600}')


class Handler(BaseHTTPRequestHandler):
    """Gives the server's answers in turn, and then the last one for ever. Each ends its connection."""

    def answer(self):
        self.server.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.server.requests.append((self.path, self.headers))
        answers = self.server.answers
        status, headers, body = answers.pop(0) if len(answers) > 1 else answers[0]
        self.send_response_only(status)
        self.send_header("Date", self.date_time_string())
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer  # noqa: N815

    def log_message(self, *_args):
        pass


@contextmanager
def scripted(*answers, tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.answers, server.requests, server.bodies = list(answers), [], []
        server.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def gcs(url):
    return GcsOptions(endpoint=url, bucket="kafka", anonymous=True)


def azure(url):
    return AzureOptions(
        endpoint=f"{url}/account", account="account", container="kafka", sas_token="sv=1&sig=hidden"
    )


both = pytest.mark.parametrize("options", [gcs, azure])


@both
@pytest.mark.parametrize("status", [429, 503])
async def test_a_busy_store_is_asked_again(options, status):
    with scripted((status, {}, b""), OK) as server:
        async with cloud_store(options(server.url)) as store:
            assert await store.get("a") == b"data"
            assert store.totals.requests["get_object"] == len(server.requests) == 2


@both
async def test_the_library_adds_no_retries_of_its_own(options):
    with scripted((503, {}, b"")) as server:
        async with cloud_store(replace(options(server.url), retry_timeout_s=0.01)) as store:
            with pytest.raises(RemoteStorageUnavailableError, match="503"):
                await store.put("a", b"data")
            assert store.totals.requests["put_object"] == len(server.requests)


@both
async def test_a_broken_download_continues_at_its_range(options):
    cut = (206, {"Content-Range": "bytes 0-3/4", "Content-Length": "4"}, b"dat")
    with scripted(cut, (206, {"Content-Range": "bytes 2-3/4"}, b"ta")) as server:
        async with cloud_store(options(server.url)) as store:
            assert [piece async for piece in store.read("a", 0, [2, 2])] == [b"da", b"ta"]
    _, headers = server.requests[1]
    assert (headers["Range"] or headers["x-ms-range"]) == "bytes=2-3"


@both
async def test_the_whole_object_is_not_taken_for_a_range(options):
    with scripted(OK, (206, {"Content-Range": "bytes 2-3/4"}, b"ta")) as server:
        async with cloud_store(options(server.url)) as store:
            assert await store.get("a", 2, 2) == b"ta"


@both
@pytest.mark.parametrize(("status", "text"), [(403, "credentials"), (404, "at this endpoint")])
async def test_a_refusal_or_a_proxys_404_is_not_a_missing_object(options, status, text):
    with scripted((status, {}, b"nginx")) as server:
        async with cloud_store(options(server.url)) as store:
            for call in (store.get, store.size_bytes):
                with pytest.raises(RefusedByStoreError, match=text):
                    await call("a")


async def test_google_names_a_missing_object_so_no_listing_follows():
    body = json.dumps({"error": {"code": 404, "message": "No such object: kafka/a"}}).encode()
    with scripted((404, JSON, body)) as server:
        async with cloud_store(gcs(server.url)) as store:
            assert await store.size_bytes("a") is None
    assert len(server.requests) == 1


async def test_google_must_confirm_the_checksum():
    with scripted((200, JSON, b'{"crc32c": "AAAAAA=="}')) as server:
        async with cloud_store(replace(gcs(server.url), retry_timeout_s=0.01)) as store:
            with pytest.raises(RemoteStorageUnavailableError, match="CRC-32C"):
                await store.put("a", b"data")


async def test_google_must_confirm_the_checksum_of_a_part():
    with scripted((200, JSON, b'{"crc32c": "AAAAAA=="}')) as server:
        async with cloud_store(replace(gcs(server.url), retry_timeout_s=0.01)) as store:
            with pytest.raises(RemoteStorageUnavailableError, match="CRC-32C"):
                await CloudUpload(store, "a", "parts/").put_part(1, b"data")
    assert server.bodies[0] == b"data"


def service_account(token_url, _token_file):
    return {
        "type": "service_account",
        "project_id": "project",
        "client_email": "aquifer@example.com",
        "private_key": private_pem(rsa_key("a")).decode(),
        "token_uri": token_url,
    }


def federation(token_url, token_file):
    return {
        "type": "external_account",
        "audience": "aquifer",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": token_url,
        "credential_source": {"file": str(token_file)},
    }


@pytest.fixture
def token_file(tmp_path, monkeypatch):
    """The token that Kubernetes projects into a pod."""
    monkeypatch.setenv("no_proxy", "*")
    (file := tmp_path / "token").write_text("projected")
    return file


@pytest.mark.parametrize(
    ("content", "is_default"),
    [(service_account, False), (service_account, True), (federation, False)],
)
async def test_google_gets_a_token_and_sends_it(
    monkeypatch, tls_authority, token_file, content, is_default
):
    """The default credentials take the variable's file before they look anywhere else."""
    with scripted(TOKEN) as tokens, scripted(OK, tls=tls_authority.server) as server:
        file = token_file.with_name("key.json")
        file.write_text(json.dumps(content(tokens.url, token_file)))
        if is_default:
            monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(file))
        options = GcsOptions(
            endpoint=server.url,
            bucket="kafka",
            credentials_file=None if is_default else file,
            ca_file=tls_authority.ca_file,
        )
        async with cloud_store(options) as store:
            assert await store.get("a") == await store.get("b") == b"data"
    assert len(tokens.requests) == 1
    assert {headers["Authorization"] for _, headers in server.requests} == {"Bearer granted"}


async def test_google_renews_a_token_in_the_background_and_survives_a_failure(
    tls_authority, token_file
):
    expiring = (200, JSON, b'{"access_token": "granted", "expires_in": 200}')
    rejection = (400, JSON, b'{"error": "invalid_grant"}')
    with scripted(expiring, rejection) as tokens, scripted(OK, tls=tls_authority.server) as server:
        file = token_file.with_name("key.json")
        file.write_text(json.dumps(service_account(tokens.url, token_file)))
        options = GcsOptions(
            endpoint=server.url,
            bucket="kafka",
            credentials_file=file,
            ca_file=tls_authority.ca_file,
        )
        async with cloud_store(options) as store:
            assert await asyncio.gather(*map(store.get, "abcd")) == [b"data"] * 4
            assert await store.get("e") == b"data"
            await eventually(lambda: len(tokens.requests) > 1)
            assert await store.get("f") == b"data"
    assert {headers["Authorization"] for _, headers in server.requests} == {"Bearer granted"}


async def test_googles_batch_has_a_result_for_each_object_in_any_order():
    results = {2: "204 No Content", 0: "403 Forbidden", 3: "404 Not Found", 1: "404 Not Found"}
    body = "".join(
        f"--b\r\nContent-Type: application/http\r\nContent-ID: <response-{number}>\r\n\r\n"
        f"HTTP/1.1 {status}\r\n\r\n{'No such object' * (number == 1)}\r\n"
        for number, status in results.items()
    )
    answer = (200, {"Content-Type": "multipart/mixed; boundary=b"}, f"{body}--b--".encode())
    with scripted(answer) as server:
        async with cloud_store(gcs(server.url)) as store:
            assert await store.delete_in_bulk(list("abcde")) == ["b", "c"]


async def test_azures_batch_has_a_result_for_each_object_in_any_order():
    missing = "404 Not Found\r\nx-ms-error-code: "
    results = {
        2: "202 Accepted",
        0: "403 Forbidden",
        3: f"{missing}ContainerNotFound",
        1: f"{missing}BlobNotFound",
    }
    body = "".join(
        f"--b\r\nContent-Type: application/http\r\nContent-ID: {number}\r\n\r\nHTTP/1.1 {status}\r\n\r\n\r\n"
        for number, status in results.items()
    )
    answer = (202, {"Content-Type": "multipart/mixed; boundary=b"}, f"{body}--b--".encode())
    with scripted(answer) as server:
        async with cloud_store(azure(server.url)) as store:
            assert await store.delete_in_bulk(list("abcde")) == ["b", "c"]


def document(**fields):
    return 200, JSON, json.dumps(fields).encode()


async def surcharges(options, *answers):
    with scripted(*answers) as server:
        async with cloud_store(options(server.url)) as store:
            return await store.surcharges("kept", "deleted")


async def test_googles_costly_settings_are_read_from_the_bucket():
    bucket = document(
        versioning={"enabled": True},
        softDeletePolicy={"retentionDurationSeconds": "604800"},
        storageClass="NEARLINE",
        retentionPolicy={"retentionPeriod": "60"},
        locationType="dual-region",
        hierarchicalNamespace={"enabled": True},
    )
    found = await surcharges(gcs, document(), bucket, document())
    assert set(filter(found.get, found)) == set(Surcharge) - {Surcharge.REPLICATION}
    assert "7 days" in found[Surcharge.SOFT_DELETE]
    plain = document(softDeletePolicy={"retentionDurationSeconds": "0"}, locationType="region")
    assert (
        await surcharges(gcs, document(), plain, document(), (400, JSON, b"{}"), document()) == {}
    )


async def test_googles_objects_reveal_settings_that_the_role_may_not_read():
    soft_deleted = {"name": "deleted", "softDeleteTime": "2026-01-01T00:00:00.000Z"}
    kept, denied = document(storageClass="COLDLINE"), (403, JSON, b"{}")
    found = await surcharges(
        gcs, kept, denied, document(), document(items=[soft_deleted]), document()
    )
    assert {each for each, text in found.items() if text} == {
        Surcharge.SOFT_DELETE,
        Surcharge.STORAGE_CLASS,
    }
    assert found[Surcharge.FOLDERS] is None


def xml(text):
    return 200, {"Content-Type": "application/xml"}, text.encode()


async def test_azures_costly_settings_are_found():
    policy = "<DeleteRetentionPolicy><Enabled>true</Enabled><Days>7</Days></DeleteRetentionPolicy>"
    found = await surcharges(
        azure,
        (200, {"x-ms-sku-name": "Standard_RAGRS", "x-ms-is-hns-enabled": "true"}, b""),
        (200, {"x-ms-has-legal-hold": "true"}, b""),
        xml("<EnumerationResults><Blobs/></EnumerationResults>"),
        xml(f"<StorageServiceProperties>{policy}</StorageServiceProperties>"),
        (
            200,
            {"x-ms-blob-type": "BlockBlob", "x-ms-version-id": "1", "x-ms-access-tier": "Cool"},
            b"",
        ),
    )
    assert set(filter(found.get, found)) == set(Surcharge) - {Surcharge.REPLICATION}


async def test_azures_listing_reveals_soft_delete_without_permission_on_the_account():
    blob = (
        "<Blob><Name>deleted</Name><Deleted>true</Deleted>"
        "<Properties><BlobType>BlockBlob</BlobType></Properties></Blob>"
    )
    listing = xml(f"<EnumerationResults><Blobs>{blob}</Blobs></EnumerationResults>")
    denied, kept = (403, {}, b""), (200, {"x-ms-blob-type": "BlockBlob"}, b"")
    found = await surcharges(azure, denied, denied, listing, kept, listing)
    assert [each for each, text in found.items() if text] == [Surcharge.SOFT_DELETE]
    assert found[Surcharge.REDUNDANCY] is None


async def test_versions_are_found_after_versioning_was_switched_off():
    old = {"name": "a", "generation": "1", "timeDeleted": "2026-01-01T00:00:00.000Z"}
    found = await surcharges(gcs, *[document()] * 4, document(items=[old]))
    assert set(filter(found.get, found)) == {Surcharge.VERSIONING}

    blob = "<Blob><Name>a</Name><VersionId>1</VersionId><Properties><BlobType>BlockBlob</BlobType></Properties></Blob>"
    none, some = (
        xml(f"<EnumerationResults><Blobs>{e}</Blobs></EnumerationResults>") for e in ("", blob)
    )
    denied, kept = (403, {}, b""), (200, {"x-ms-blob-type": "BlockBlob"}, b"")
    found = await surcharges(azure, denied, denied, none, denied, kept, some)
    assert set(filter(found.get, found)) == {Surcharge.VERSIONING}


async def asked_s3(ask, *answers):
    with scripted(*answers) as server:
        options = S3Options(endpoint=server.url, bucket="kafka", access_key="a", secret_key="s")
        store = S3ObjectStore(options)
        try:
            return await ask(store)
        finally:
            await store.close()


async def s3_surcharges(*answers):
    return await asked_s3(lambda store: store.surcharges("kept", "deleted"), *answers)


def transition(storage_class):
    rule = (
        "<Status>Enabled</Status><Prefix>p/</Prefix>"
        f"<Transition><StorageClass>{storage_class}</StorageClass></Transition>"
    )
    return xml(f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>")


@pytest.mark.parametrize(
    ("headers", "answer", "prefixes"),
    [
        ({}, transition("DEEP_ARCHIVE"), ["p/"]),
        ({}, transition("GLACIER_IR"), []),
        ({}, (404, *xml("<Error><Code>NoSuchLifecycleConfiguration</Code></Error>")[1:]), []),
        ({}, (403, {}, b""), None),
        ({}, (501, *xml("<Error><Code>NotImplemented</Code></Error>")[1:]), None),
        ({}, xml("<ListBucketResult/>"), None),
        ({}, xml("<LifecycleConfiguration><Rule><Action/></Rule></LifecycleConfiguration>"), None),
        ({"x-amz-expiration": 'rule-id="tidy"'}, (403, {}, b""), [""]),
    ],
)
async def test_s3s_lifecycle_rules_are_found_or_unknown(headers, answer, prefixes):
    rules = await asked_s3(lambda store: store.lifecycle_rules("kept"), (200, headers, b""), answer)
    assert (rules and [rule.prefix for rule in rules]) == prefixes


async def test_googles_lifecycle_rules_are_found_and_azures_are_unknown():
    async def rules(options, answer):
        with scripted(answer) as server:
            async with cloud_store(options(server.url)) as store:
                return await store.lifecycle_rules("kept")

    conditions = (
        {"age": 30},
        {"age": 30, "isLive": True, "matchesPrefix": ["a/", "b/"]},
        {"age": 1, "isLive": False},
        {"numNewerVersions": 1},
        {"daysSinceNoncurrentTime": 1},
    )
    listed = [{"action": {"type": "Delete"}, "condition": each} for each in conditions]
    colder = {"type": "SetStorageClass", "storageClass": "ARCHIVE"}
    listed.append({"action": colder, "condition": {"age": 30}})
    found = await rules(gcs, document(lifecycle={"rule": listed}))
    assert [rule.prefix for rule in found] == ["", "a/", "b/"]
    assert await rules(gcs, document()) == []
    assert await rules(gcs, (403, JSON, b"{}")) is None
    assert await rules(azure, OK) is None


async def test_versions_that_may_not_be_listed_are_unknown():
    status = xml("<V><Status>Suspended</Status></V>")
    assert (await s3_surcharges((200, {}, b""), status, (403, {}, b"")))[
        Surcharge.VERSIONING
    ] is None


async def test_s3s_costly_settings_are_found_in_headers_or_rules():
    versioned = {"x-amz-version-id": "1"}
    headers = versioned | {
        "x-amz-storage-class": "STANDARD_IA",
        "x-amz-object-lock-retain-until-date": "2030-01-01T00:00:00Z",
        "x-amz-replication-status": "PENDING",
    }
    found = await s3_surcharges((200, headers, b""))
    assert set(filter(found.get, found)) == set(Surcharge) - {
        Surcharge.SOFT_DELETE,
        Surcharge.REDUNDANCY,
        Surcharge.FOLDERS,
    }
    found = await s3_surcharges(
        (200, versioned, b""),
        xml("<L><Rule><DefaultRetention><Mode>GOVERNANCE</Mode></DefaultRetention></Rule></L>"),
        xml("<R><Rule><Status>Enabled</Status></Rule></R>"),
    )
    assert "default retention" in found[Surcharge.OBJECT_LOCK]
    assert "rule" in found[Surcharge.REPLICATION]
    found = await s3_surcharges((200, versioned, b""), (403, {}, b""))
    assert found[Surcharge.OBJECT_LOCK] is found[Surcharge.REPLICATION] is None


@pytest.mark.parametrize(
    ("version", "is_truncated", "is_kept"),
    [("1", "false", True), ("null", "true", True), ("null", "false", False)],
)
async def test_suspended_versioning_keeps_earlier_versions(version, is_truncated, is_kept):
    listing = f"<L><IsTruncated>{is_truncated}</IsTruncated><Version><VersionId>{version}</VersionId></Version></L>"
    status = xml("<V><Status>Suspended</Status></V>")

    found = await s3_surcharges((200, {}, b""), status, xml(listing), (404, {}, b""))

    assert bool(found.get(Surcharge.VERSIONING)) is is_kept


async def test_versioning_that_may_be_suspended_is_unknown():
    assert (await s3_surcharges((200, {}, b""), (403, {}, b"")))[Surcharge.VERSIONING] is None


@pytest.mark.parametrize(
    ("headers", "unknown"),
    [
        ({"Server": "AmazonS3"}, set()),
        ({}, {Surcharge.SOFT_DELETE}),
        (
            {"X-Goog-Generation": "1"},
            set(Surcharge) - {Surcharge.VERSIONING, Surcharge.STORAGE_CLASS, Surcharge.REPLICATION},
        ),
    ],
)
async def test_what_the_s3_api_does_not_show_is_unknown(headers, unknown):
    assert await s3_surcharges((200, headers, b""), xml("<V/>")) == dict.fromkeys(unknown)


@contextmanager
def workload_identity(monkeypatch, tls_authority, token_file, *token_answers):
    """AKS's variables. The first one leaves out the other sources, such as the metadata address."""
    tls = tls_authority.server
    with scripted(*token_answers, tls=tls) as tokens, scripted(OK, tls=tls) as server:
        for name, value in {
            "AZURE_TOKEN_CREDENTIALS": "WorkloadIdentityCredential",
            "AZURE_AUTHORITY_HOST": tokens.url,
            "AZURE_TENANT_ID": "tenant",
            "AZURE_CLIENT_ID": "client",
            "AZURE_FEDERATED_TOKEN_FILE": token_file,
            "REQUESTS_CA_BUNDLE": tls_authority.ca_file,
        }.items():
            monkeypatch.setenv(name, str(value))
        options = replace(azure(server.url), sas_token=None, ca_file=tls_authority.ca_file)
        yield options, tokens, server


async def test_azure_exchanges_the_pods_token_and_sends_it(monkeypatch, tls_authority, token_file):
    identity = workload_identity(monkeypatch, tls_authority, token_file, TOKEN)
    with identity as (options, tokens, server):
        async with cloud_store(options) as store:
            assert await store.get("a") == await store.get("b") == b"data"
    assert [b"client_assertion=projected" in body for body in tokens.bodies] == [True]
    assert {headers["Authorization"] for _, headers in server.requests} == {"Bearer granted"}


async def test_azure_reports_a_rejected_identity(monkeypatch, tls_authority, token_file):
    rejection = (400, JSON, b'{"error": "invalid_client", "error_description": "AADSTS70021"}')
    identity = workload_identity(monkeypatch, tls_authority, token_file, rejection)
    with identity as (options, _, server):
        async with cloud_store(options) as store:
            with pytest.raises(RefusedByStoreError, match=r"credentials.*AADSTS70021"):
                await store.get("a")
    assert not server.requests


@both
async def test_an_unknown_authority_is_not_trusted(options, tls_authority):
    with scripted(OK, tls=tls_authority.server) as server:
        async with cloud_store(replace(options(server.url), retry_timeout_s=0.01)) as store:
            with pytest.raises(RemoteStorageUnavailableError, match="CERTIFICATE_VERIFY") as raised:
                await store.get("a")
    assert "hidden" not in raised.value.message
    assert not server.requests


async def test_a_sas_token_or_a_connection_string_authorizes_requests():
    with scripted(OK) as server:
        text = f"BlobEndpoint={server.url}/account;AccountName=account;AccountKey=a2V5"
        for options in (azure(server.url), AzureOptions(container="kafka", connection_string=text)):
            async with cloud_store(options) as store:
                assert await store.get("a") == b"data"
    (signed_path, _), (_, headers) = server.requests
    assert signed_path == "/account/kafka/a?sv=1&sig=hidden"
    assert headers["Authorization"].startswith("SharedKey account:")
