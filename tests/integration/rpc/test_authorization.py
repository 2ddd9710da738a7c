"""Credentials, reloading, audit events and migration settings. tests/e2e/security covers each RPC's roles."""

import asyncio
import json
import uuid
from contextlib import aclosing, nullcontext

import grpc
import pytest
import structlog
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import (
    InvalidConfigurationError,
    InvalidRequestError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
)
from aquifer_manager.adapters.broker_logs import GrpcBrokerConnections
from aquifer_rpc.auth.audit import audit, describe_target
from aquifer_rpc.auth.authorizer import Authorizer
from aquifer_rpc.channel import check_credentials, connect
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcClientSettings, GrpcServerSettings
from aquifer_rpc.tls.credentials import client_credentials
from aquifer_rpc.tls.files import client_files
from aquifer_standalone.ports import hold_port, release_all
from fixtures.polling import eventually
from fixtures.storage.scripted_storage import SERVICE, ScriptedStorage, collect, serving, talking
from fixtures.tls_authority import Authority, TlsFolder
from grpc_health.v1 import health_pb2, health_pb2_grpc

BROKER, VIEWER, UNKNOWN = (f"{name}-0123456789abcdef" for name in ("broker", "viewer", "other"))
REQUEST = pb.GetCapabilitiesRequest()


class Site:
    """A CA, an identities file, and settings that use them."""

    def __init__(self, folder):
        self.folder = folder
        self.authority = Authority()
        self.tls = self.issue("server")
        self.identities = folder / "identities"
        self.write(f"kafka broker token:{BROKER}\nalice viewer token:{VIEWER}")

    def write(self, text):
        self.tls.replace(self.identities, text.encode())

    def issue(self, name, host=None):
        pair = self.authority.issue(name, host=host)
        return TlsFolder(self.folder / name).write(self.authority, pair=pair)

    def server(self, *, mutual=False, enforce=True, **more):
        tls = {
            "certificate_file": self.tls.certificate_file,
            "key_file": self.tls.key_file,
            "client_ca_file": self.tls.ca_file if mutual else None,
        }
        auth = {"identities_file": self.identities, "enforce": enforce, "reload_interval_s": 0.05}
        return GrpcServerSettings(**{"tls": tls, "auth": auth, "drain_grace_s": 0} | more)

    def client(self, token=None, own=None):
        tls = {"ca_file": self.tls.ca_file, "reload_interval_s": 0.01}
        if own:
            tls |= {"certificate_file": own.certificate_file, "key_file": own.key_file}
        file = token and self.folder / uuid.uuid4().hex
        if token:
            file.write_text(token)
        return GrpcClientSettings(tls=tls, token_file=file, connect_timeout_s=30)


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.fixture
def events(monkeypatch):
    """Audit events. A fresh logger is unaffected by the configuration that other tests cached."""
    capture = structlog.testing.LogCapture()
    logger = structlog.wrap_logger(
        None, processors=[capture], wrapper_class=structlog.make_filtering_bound_logger(0)
    )
    monkeypatch.setattr("aquifer_rpc.auth.audit.logger", logger)
    return capture.entries


async def endless(request, context):
    while True:
        yield pb.FetchLogSegmentResponse()
        await asyncio.sleep(0.01)


async def fetch_once(stub):
    async with aclosing(stub.FetchLogSegment(pb.FetchLogSegmentRequest())) as stream:
        await anext(stream)
    return True


@pytest.mark.parametrize(
    ("common_name", "host", "token", "error"),
    [
        ("kafka-1", None, None, None),
        ("other", "kafka-2", None, None),
        ("other", None, None, UnauthenticatedError),
        ("kafka-1", None, VIEWER, PermissionDeniedError),
        ("kafka-1", None, UNKNOWN, UnauthenticatedError),
    ],
)
async def test_a_certificate_identifies_a_caller_without_a_token(
    site, common_name, host, token, error
):
    site.write(f"kafka broker cert:kafka-*\nalice viewer token:{VIEWER}")
    servicer, client = (
        ScriptedStorage(fetch=endless),
        site.client(token, site.issue(common_name, host)),
    )
    async with talking(servicer, settings=site.server(mutual=True), client=client) as (stub, _):
        with pytest.raises(error) if error else nullcontext():
            await fetch_once(stub)
    assert servicer.calls == (error is None)


async def test_revoking_a_token_ends_its_streams_and_the_client_picks_up_a_new_one(site):
    servicer, client = ScriptedStorage(fetch=endless), site.client(BROKER)
    async with talking(servicer, settings=site.server(), client=client) as (stub, _):
        stream = stub.FetchLogSegment(pb.FetchLogSegmentRequest(), timeout=120)
        await anext(stream)
        site.write("")
        with pytest.raises(UnauthenticatedError):
            await collect(stream, [])
        site.write(f"kafka broker token:{UNKNOWN}")
        client.token_file.write_text(UNKNOWN)
        await eventually(lambda: fetch_once(stub))


async def test_an_invalid_file_leaves_the_previous_identities(site):
    authorizer = Authorizer(site.server().auth, verifies_certificates=False)
    site.write("kafka bro")
    with pytest.raises(InvalidConfigurationError, match="line 1"):
        await authorizer.reload()
    assert authorizer.identities.by_token(BROKER).name == "kafka"


async def test_a_call_is_refused_before_its_request_is_read(site, events):
    credentials = client_credentials(client_files(site.client().tls).material)
    trace_id = uuid.uuid4().hex
    metadata = (
        ("traceparent", f"00-{trace_id}-{'1' * 16}-01"),
        ("authorization", f"Bearer {VIEWER}"),
    )
    method = f"/{SERVICE}/DeleteLogSegmentData"
    async with (
        serving(ScriptedStorage(), settings=site.server()) as server,
        grpc.aio.secure_channel(f"127.0.0.1:{server.port}", credentials) as channel,
    ):
        call = channel.stream_unary(method)(timeout=60, metadata=metadata)
        assert await call.code() is grpc.StatusCode.PERMISSION_DENIED
    [event] = events
    expected = {"principal": "alice", "action": method, "allowed": False, "trace_id": trace_id}
    assert expected.items() <= event.items()
    assert VIEWER not in json.dumps(event)


async def test_a_refusal_reaches_a_client_that_is_still_sending(site):
    large = {"custom_metadata": bytes(3 << 20)}

    async def parts():
        while True:
            yield pb.CopyLogSegmentDataRequest()

    settings = site.server(stream_window_bytes=65536)
    async with talking(ScriptedStorage(), settings=settings, client=site.client(VIEWER)) as (
        stub,
        _,
    ):
        with pytest.raises(PermissionDeniedError, match="principal alice has role viewer"):
            await stub.DeleteLogSegmentData(pb.DeleteLogSegmentDataRequest(metadata=large))
        with pytest.raises(PermissionDeniedError):
            await anext(stub.FetchLogSegment(pb.FetchLogSegmentRequest(metadata=large)))
        with pytest.raises(PermissionDeniedError):
            await stub.CopyLogSegmentData(parts())


async def test_health_checks_need_no_credentials_but_must_be_small(site):
    async with talking(ScriptedStorage(), settings=site.server(), client=site.client()) as (
        stub,
        channel,
    ):
        check = health_pb2_grpc.HealthStub(channel).Check
        response = await check(health_pb2.HealthCheckRequest())
        assert response.status == response.SERVING
        with pytest.raises(InvalidRequestError, match="1024 bytes"):
            await check(health_pb2.HealthCheckRequest(service="a" * 2000))
        with pytest.raises(UnauthenticatedError, match="send a bearer token"):
            await stub.GetCapabilities(REQUEST)


async def test_an_rpc_without_a_rule_is_denied(site):
    methods = {"Call": grpc.unary_unary_rpc_method_handler(ScriptedStorage().GetCapabilities)}
    server = GrpcServer(site.server(), name="test")
    handler = grpc.method_handlers_generic_handler("test.New", methods)
    server.add(lambda each, target: target.add_generic_rpc_handlers([each]), handler)
    async with server, connect(f"127.0.0.1:{server.port}", settings=site.client(BROKER)) as channel:
        with pytest.raises(PermissionDeniedError, match="no access rule"):
            await channel.unary_unary("/test.New/Call")(b"")


async def test_during_a_migration_both_ports_serve_and_only_old_clients_are_reported(site, events):
    old = hold_port()
    release_all([old])
    settings = site.server(enforce=False, plaintext_listen=f"127.0.0.1:{old.number}")
    connections = GrpcBrokerConnections(
        site.client(BROKER),
        plaintext_ports=[old.number],
        call_timeout_s=30,
        copy_timeout_s=30,
        copy_stall_timeout_s=30,
    )
    async with serving(ScriptedStorage(), settings=settings) as server:
        for port in (old.number, server.port):
            stub = RemoteStorageServiceStub(connections.logs_at(f"127.0.0.1:{port}").channel)
            assert (await stub.GetCapabilities(REQUEST)).backend == "scripted"
        await connections.close()
    assert [(e["principal"], e["allowed"], e["enforced"]) for e in events] == [
        ("anonymous", False, False)
    ]


@pytest.mark.parametrize(
    ("identities", "settings", "message"),
    [
        (None, {"tls": None}, "requires TLS"),
        (None, {"plaintext_listen": "localhost:0"}, "cannot authenticate"),
        (None, {"plaintext_listen": "localhost:0", "tls": None, "auth": None}, "requires TLS"),
        (None, {"auth": {"identities_file": "missing"}}, "cannot be read"),
        ("# empty", {}, "no identities"),
        ("kafka broker cert:kafka", {}, "enable mutual TLS"),
    ],
)
async def test_a_setting_that_cannot_take_effect_stops_the_start(
    site, identities, settings, message
):
    if identities:
        site.write(identities)
    with pytest.raises(InvalidConfigurationError, match=message):
        await GrpcServer(site.server(**settings), name="test").__aenter__()


def test_a_token_is_not_sent_in_plaintext(site):
    with pytest.raises(InvalidConfigurationError, match="plaintext"):
        check_credentials(GrpcClientSettings(token_file=site.client(BROKER).token_file))


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"listen": "0.0.0.0:0", "tls": None, "auth": None}, "set GRPC__AUTH__IDENTITIES_FILE"),
        ({"listen": "[::]:0", "auth": None}, "set GRPC__AUTH__IDENTITIES_FILE"),
        ({"listen": "192.0.2.1:0", "enforce": False}, "remove GRPC__AUTH__ENFORCE=false"),
        ({"plaintext_listen": "0.0.0.0:0", "enforce": False}, "GRPC__PLAINTEXT_LISTEN=0.0.0.0:0"),
    ],
)
def test_a_port_beyond_loopback_needs_identities_or_the_statement(
    site, monkeypatch, settings, remedy
):
    # None is started: tests listen on loopback only.
    GrpcServer(site.server(listen="0.0.0.0:0"), name="test")
    with pytest.raises(InvalidConfigurationError, match=f"{remedy}.*AQUIFER_PRIVATE_NETWORK=true"):
        GrpcServer(site.server(**settings), name="test")
    monkeypatch.setenv("AQUIFER_PRIVATE_NETWORK", "true")
    GrpcServer(site.server(**settings), name="test")


def test_an_audit_target_has_config_keys_but_no_values():
    changes = [{"key": "password", "value": "hidden", "operation": "CONFIG_OPERATION_SET"}]
    target = describe_target(cluster_pb.AlterConfigsRequest(resource_name="1", changes=changes))
    assert (target["resource_name"], target["changes"]) == (
        "1",
        [{"key": "password", "operation": "CONFIG_OPERATION_SET"}],
    )


async def test_a_flood_of_refusals_is_counted_and_hides_no_other_event(events):
    def refuse():
        audit(principal="flood", action="a", allowed=False)

    for _ in range(5000):
        refuse()
    assert 2000 <= len(events) < 5000
    audit(principal="flood", action="b", allowed=True)
    audit(principal="other", action="c", allowed=False)
    assert [event["action"] for event in events[-2:]] == ["b", "c"]
    await eventually(lambda: refuse() or any("suppressed" in e for e in events))


@pytest.mark.parametrize("token", [BROKER, UNKNOWN])
async def test_a_blocking_call_presents_the_channels_credentials(site, token):
    server, client = site.server(mutual=True), site.client(token, site.issue("own"))
    async with talking(ScriptedStorage(), settings=server, client=client) as (_, channel):
        call = asyncio.to_thread(channel.call_blocking, f"/{SERVICE}/GetCapabilities", b"", 60)
        with nullcontext() if token == BROKER else pytest.raises(UnavailableError):
            assert pb.GetCapabilitiesResponse.FromString(await call).backend == "scripted"
