"""Endpoints, regions and bucket names. No request is sent: URLs are only built, or recorded."""

import io
import traceback
from contextlib import AsyncExitStack
from urllib.parse import parse_qs, urlsplit

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_storage.adapters.managers import S3RemoteStorageManager
from aquifer_storage.adapters.s3.client import S3Client
from aquifer_storage.adapters.s3.endpoint import is_of_provider
from aquifer_storage.adapters.s3.errors import RefusedByStoreError
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.app import s3_options
from aquifer_storage.settings import S3Settings
from structlog.testing import capture_logs
from urllib3 import HTTPResponse

FRANKFURT = "s3.eu-central-1.amazonaws.com"
LOOPBACK = "127.0.0.1:1"


def destination(endpoint, key_prefix="", **settings):
    """The host that a request would go to, and the region of its signature."""
    settings = {"endpoint": endpoint, "bucket": "orders"} | settings
    client = S3Client(s3_options(S3Settings(**settings), key_prefix))
    url = urlsplit(client.presigned_get_object(client.bucket, "key"))
    client.close()
    return url.netloc, parse_qs(url.query)["X-Amz-Credential"][0].split("/")[2]


@pytest.mark.parametrize(
    ("host", "region"),
    [
        (FRANKFURT, "eu-central-1"),
        ("s3.dualstack.ap-southeast-2.amazonaws.com", "ap-southeast-2"),
        ("s3-fips.us-east-2.amazonaws.com", "us-east-2"),
        ("s3.cn-north-1.amazonaws.com.cn", "cn-north-1"),
        ("s3-us-gov-west-1.amazonaws.com", "us-gov-west-1"),
        ("s3-accesspoint.eu-west-1.amazonaws.com", "eu-west-1"),
        ("bucket.vpce-1a2b-3c4d.s3.eu-west-1.vpce.amazonaws.com", "eu-west-1"),
    ],
)
def test_requests_go_to_the_region_of_an_aws_endpoint(host, region):
    expected = (f"orders.{host}", region)
    assert destination(f"https://{host}") == expected
    assert destination(f"https://{host}:443/", region=region) == expected


def test_the_endpoint_comes_before_the_region_of_the_environment(monkeypatch):
    for name, value in {
        "REGION": "us-west-2",
        "ACCESS_KEY_ID": "a",
        "SECRET_ACCESS_KEY": "s",
    }.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    for host, region in ((FRANKFURT, "eu-central-1"), ("s3.amazonaws.com", "us-west-2")):
        found = destination(f"https://{host}", credentials_provider="environment")
        assert found == (f"orders.s3.{region}.amazonaws.com", region)


def test_the_global_endpoint_follows_the_configured_region():
    found = destination("https://s3.amazonaws.com", region="eu-central-1")
    assert found == (f"orders.{FRANKFURT}", "eu-central-1")


@pytest.mark.parametrize(
    "address",
    [
        "[::1]:9000",
        "object_store:9000",
        "minio-1a2b.eu-west-1.elb.amazonaws.com",
        "s3-control-1a2b.eu-west-1.elb.amazonaws.com",
        "fra1.digitaloceanspaces.com",
        "s3.us-west-004.backblazeb2.com",
        "storage.googleapis.com",
        "orders.s3.example.org",
    ],
)
def test_other_hosts_are_used_as_given_with_any_region(address):
    assert destination(address) == (address, "us-east-1")
    assert destination(f"http://{address}/\n", region="garage") == (address, "garage")


@pytest.mark.parametrize(
    ("endpoint", "settings", "text"),
    [
        (LOOPBACK, {"region": "EU (Frankfurt)"}, "s3.region .* such as"),
        (f"http://{LOOPBACK}/orders", {}, "has a path"),
        (f"http://{LOOPBACK}?X-Amz-Signature=hunter2", {}, "path or query"),
        (f"http://alice:a/hunter2@{LOOPBACK}", {}, "user or password"),
        ("s3://orders", {}, "begins with http"),
        ("", {}, "give a host"),
        ("store:port", {}, "give a host"),
        ("store:65536", {}, "give a host"),
        ("one,two", {}, "give a host"),
        ("[::1", {}, "give a host"),
        ("s3express-use1-az4.us-east-1.amazonaws.com", {}, "directory buckets"),
        (FRANKFURT, {"bucket": "wal--euc1-az1--x-s3"}, "directory buckets"),
        ("orders.s3-website.eu-central-1.amazonaws.com", {}, "object API"),
        ("s3-eu-central-1.amazonaws.com", {}, f"use https://{FRANKFURT}"),
        (f"orders.{FRANKFURT}", {}, f"includes a bucket; use https://{FRANKFURT},"),
        ("orders.s3.amazonaws.com", {}, "use https://s3.amazonaws.com,"),
        ("sts.eu-central-1.amazonaws.com", {}, "invalid Amazon AWS host"),
        ("s3-accelerate.amazonaws.com", {"bucket": "a.b.c"}, "accelerate"),
        (LOOPBACK, {"bucket": "s3://orders"}, "s3.bucket"),
        (LOOPBACK, {"bucket": "orders/kafka"}, "s3.bucket"),
        (LOOPBACK, {"bucket": ""}, "s3.bucket"),
        (LOOPBACK, {"key_prefix": "./kafka/"}, "key prefix"),
    ],
)
def test_what_cannot_work_is_refused_in_a_line(endpoint, settings, text):
    with pytest.raises(InvalidConfigurationError, match=text) as raised:
        destination(endpoint, **settings)
    assert "\n" not in raised.value.message
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


def test_a_bucket_in_another_providers_host_is_reported_and_stays_readable():
    host = "orders.fra1.digitaloceanspaces.com"
    with capture_logs() as logs:
        assert destination(host) == (host, "us-east-1")
    (log,) = logs
    assert "use https://fra1.digitaloceanspaces.com," in log["cause"]


class RecordedAws:
    """Replaces the connection pool. Has one bucket or none, and redirects as AWS documents."""

    def __init__(self, bucket_region):
        self.bucket_region = bucket_region
        self.requests = []

    def urlopen(self, method, url, *, headers, **_):
        region = urlsplit(url).netloc.split(".")[-3]
        assert f"/{region}/s3/" in headers["Authorization"]
        self.requests.append((method, region))
        if self.bucket_region is None:
            return HTTPResponse(body=b"", status=404 if method == "HEAD" else 200)
        said = {"x-amz-bucket-region": self.bucket_region, "content-type": "application/xml"}
        if region == self.bucket_region:
            return HTTPResponse(io.BytesIO(b"data"), said, 200, preload_content=False)
        body = b"" if method == "HEAD" else b"<Error><Code>PermanentRedirect</Code></Error>"
        return HTTPResponse(io.BytesIO(body), said, 301)

    def clear(self):
        pass


@pytest.fixture
async def in_frankfurt():
    """Opens a store with Frankfurt's endpoint; returns it and its requests."""
    async with AsyncExitStack() as stack:

        def open_store(bucket_region, **settings):
            given = S3Settings(endpoint=f"https://{FRANKFURT}", bucket="orders", **settings)
            store = S3ObjectStore(s3_options(given))
            stack.push_async_callback(store.close)
            store._client._http = aws = RecordedAws(bucket_region)
            return store, aws.requests

        yield open_store


async def test_a_bucket_is_created_in_the_region_of_the_endpoint(in_frankfurt):
    store, requests = in_frankfurt(None)
    await store.check()
    assert requests == [("HEAD", "eu-central-1"), ("PUT", "eu-central-1")]


async def test_no_bucket_is_created_while_the_settings_name_two_regions(in_frankfurt):
    store, requests = in_frankfurt(None, region="us-east-1")
    with pytest.raises(RefusedByStoreError, match=r"s3.region is us-east-1, but .* eu-central-1"):
        await store.check()
    assert requests == [("HEAD", "eu-central-1")]


async def test_the_region_that_an_older_chart_set_does_not_hide_the_bucket(in_frankfurt):
    store, requests = in_frankfurt("eu-central-1", region="us-east-1")
    await store.check()
    assert requests == [("HEAD", "eu-central-1")]


@pytest.mark.parametrize("method", ["HEAD", "GET"])
@pytest.mark.parametrize("settings", [{}, {"region": "us-east-1"}, {"region": "eu-west-1"}])
async def test_a_bucket_is_found_where_an_earlier_release_used_it(in_frankfurt, settings, method):
    region = settings.get("region", "us-east-1")
    store, requests = in_frankfurt(region, **settings)
    with capture_logs() as logs:
        await (store.check() if method == "HEAD" else store.get("key"))
        assert await store.get("key") == b"data"
    assert requests == [(method, "eu-central-1"), (method, region), ("GET", region)]
    assert [log["region"] for log in logs if log["log_level"] == "warning"] == [region]


async def test_no_request_goes_to_a_region_that_the_settings_do_not_give(in_frankfurt):
    store, requests = in_frankfurt("ap-south-1")
    with pytest.raises(RefusedByStoreError, match="use region ap-south-1"):
        await store.check()
    assert requests == [("HEAD", "eu-central-1")]


async def test_the_plugin_refuses_the_same():
    properties = {"s3.bucket": "orders", "s3.access.key": "a", "s3.secret.key": "s"}
    with pytest.raises(InvalidConfigurationError, match="has a path"):
        await S3RemoteStorageManager().configure(properties | {"s3.endpoint": f"{LOOPBACK}/orders"})


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        (FRANKFURT, True),
        ("ACCOUNT.r2.cloudflarestorage.com:443", True),
        ("minio.storage.svc:9000", False),
        ("amazonaws.com.example.org", False),
        ("[::1]:9000", False),
    ],
)
def test_a_provider_is_known_by_its_domain(endpoint, expected):
    assert is_of_provider(endpoint) is expected
