"""Every RPC in the descriptors, on the process that serves it, with every identity."""

import importlib
import json
import re
import uuid
from contextlib import aclosing
from dataclasses import replace

import grpc
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.cluster_metadata.database_position import POSITION_HEADER, DatabasePosition
from aquifer_rpc.auth.identities import Role
from aquifer_rpc.auth.rules import RULES
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.request_context import audited_by_caller
from fixtures.deployment.members import ROOT
from fixtures.polling import eventually
from grpc import StatusCode
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

pytestmark = pytest.mark.xdist_group("security")

PORTS = {
    "storage": "storage",
    "metadata": "metadata",
    "manager": "manager",
    "coordinator": "coordinator",
    "broker": "broker-log",
}
MODULES = [
    importlib.import_module(
        ".".join(file.relative_to(ROOT / "protos").with_suffix("").parts) + "_pb2"
    )
    for file in sorted((ROOT / "protos/aquifer").rglob("*.proto"))
]
METHODS = {
    f"/{service.full_name}/{method.name}": method
    for module in (*MODULES, health_pb2, reflection_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def open_channel(stack, port, certificate="client"):
    pem = certificate and stack.credentials.pem_file(certificate).read_bytes()
    tls = grpc.ssl_channel_credentials(stack.credentials.ca_file.read_bytes(), pem, pem)
    return grpc.aio.secure_channel(stack.address(port), tls)


def token_of(stack, role):
    return stack.credentials.token_file(role).read_text().strip()


async def call_without_request(channel, method, token=None, metadata=()):
    """An authorized call then fails as invalid, so it changes nothing in the shared stack."""
    if token:
        metadata += (("authorization", f"Bearer {token}"),)
    call = channel.stream_stream(method)(iter(()), timeout=60, metadata=metadata)
    return await call.code()


def bytes_fields(message, enclosing=()):
    for field in message.fields:
        if field.type == field.TYPE_BYTES:
            yield field.name
        elif field.message_type and field.message_type not in enclosing:
            yield from bytes_fields(field.message_type, (*enclosing, message))


def test_every_rpc_has_a_rule():
    assert not METHODS.keys() - RULES.keys(), "add a row to aquifer_rpc/auth/rules.py"
    assert [name for name, rule in RULES.items() if rule.public] == ["/grpc.health.v1.Health/Check"]


def test_a_viewer_changes_nothing_and_receives_no_stored_bytes():
    reads = "Get|List|Describe|Watch|Find|Sample|Scan|Summarize|Explain|FetchOffsets"
    for name, method in METHODS.items():
        if name.startswith("/aquifer") and Role.VIEWER in RULES[name].roles:
            assert re.match(reads, method.name), name
            # A fragment is a slice of the same response, and never holds a broker's incarnation.
            harmless = {"custom_metadata", "fragment", "topic_id"}
            assert set(bytes_fields(method.output_type)) <= harmless, name


def test_a_coordinator_reaches_only_its_journal_and_transaction_states():
    allowed = [name for name in METHODS if Role.COORDINATOR in RULES[name].roles]
    others = [name for name in allowed if not re.match(r"/grpc\.|.*\.Journal", name)]
    assert {METHODS[name].name for name in others} <= {
        "GetTransaction",
        "GetCapabilities",
        "DescribeClocks",
        "ReportClock",
        "ReportProcess",
    }


def test_a_read_replica_only_reads_tiered_segments_and_their_places():
    for name, method in METHODS.items():
        if name.startswith("/aquifer") and Role.REPLICA in RULES[name].roles:
            assert re.match("Get|List|Describe|Find|Fetch|PlanFetch", method.name), name
            is_for_all = RULES[name].roles == set(Role)
            assert is_for_all or not re.search("Wal|Journal|Group|Access|ClusterMeta", name), name


def test_deletions_and_operator_only_calls_are_audited():
    for name, rule in RULES.items():
        if re.search("Delete|Remove|Release", name) or rule.roles == {Role.OPERATOR}:
            assert rule.audited, name


@pytest.mark.wide
@pytest.mark.parametrize("package", PORTS)
async def test_every_rpc_with_no_wrong_and_right_identity(secure_stack, package):
    assert {name.split(".")[1] for name in METHODS} == {*PORTS, "health", "reflection"}
    tokens = {None: None, "unknown": "0" * 64} | {
        role: token_of(secure_stack, role) for role in Role
    }
    wrong = []
    async with open_channel(secure_stack, PORTS[package]) as channel:
        for name in METHODS:
            if not name.startswith((f"/aquifer.{package}.", "/grpc.")):
                continue
            for role, token in tokens.items():
                if RULES[name].public or role in RULES[name].roles:
                    expected = (
                        StatusCode.OK if "reflection" in name else StatusCode.INVALID_ARGUMENT
                    )
                elif isinstance(role, Role):
                    expected = StatusCode.PERMISSION_DENIED
                else:
                    expected = StatusCode.UNAUTHENTICATED
                if (code := await call_without_request(channel, name, token)) is not expected:
                    wrong.append((name, role, code))
    assert not wrong


@pytest.mark.parametrize("port", PORTS.values())
async def test_no_port_serves_a_caller_without_a_certificate(secure_stack, port):
    plaintext = grpc.aio.insecure_channel(secure_stack.address(port))
    async with plaintext, open_channel(secure_stack, port, None) as tls:
        for channel in (plaintext, tls):
            call = channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=60)
            assert await call.code() is StatusCode.UNAVAILABLE


@pytest.mark.parametrize("role", sorted(set(Role) - {Role.COORDINATOR, Role.REPLICA}))
async def test_only_brokers_read_incarnations(secure_stack, role):
    settings = secure_stack.credentials.grpc_client(role)
    async with connect(secure_stack.address("metadata"), settings=settings) as channel:
        watch = ClusterMetadataServiceStub(channel).WatchClusterMetadata
        async with aclosing(watch(cluster_pb.WatchClusterMetadataRequest())) as changes:
            brokers = (await anext(changes)).snapshot.brokers
    assert [bool(broker.incarnation) for broker in brokers] == [role is Role.BROKER] * 2
    delta = cluster_pb.WatchClusterMetadataResponse(delta={"brokers": brokers})
    assert "incarnation" not in str(RULES[watch.name].redact(delta))


async def test_a_viewer_cannot_declare_the_database_outdated(secure_stack):
    async with open_channel(secure_stack, "metadata") as channel:
        list_groups = ClusterMetadataServiceStub(channel).ListGroups
        headers = (("authorization", f"Bearer {token_of(secure_stack, Role.VIEWER)}"),)
        call = list_groups(cluster_pb.ListGroupsRequest(), timeout=60, metadata=headers)
        seen = DatabasePosition.parse((await call.trailing_metadata())[POSITION_HEADER])
        headers += ((POSITION_HEADER, str(replace(seen, writer="1" * 16))),)
        call = list_groups(cluster_pb.ListGroupsRequest(), timeout=60, metadata=headers)
        assert await call.code() is StatusCode.OK


@pytest.mark.parametrize(("role", "allowed"), [("viewer", False), ("operator", True)])
async def test_audit_events_have_principal_and_trace_id(secure_suite, role, allowed):
    stack, trace_id = secure_suite.stack, uuid.uuid4().hex
    method = "/aquifer.storage.v1.RemoteStorageService/DeleteLogSegmentData"
    trace = (("traceparent", f"00-{trace_id}-{'1' * 16}-01"),)
    async with open_channel(stack, "storage") as channel:
        await call_without_request(channel, method, token_of(stack, role), trace)
    [event] = await eventually(
        lambda: [
            json.loads(line)
            for line in secure_suite.log_text("storage").splitlines()
            if trace_id in line
        ]
    )
    expected = {
        "event": "audit",
        "principal": f"{role}-token",
        "action": method,
        "allowed": allowed,
        "trace_id": trace_id,
    }
    assert expected.items() <= event.items()


@pytest.mark.parametrize("role", [Role.BROKER, Role.OPERATOR])
async def test_only_a_broker_can_say_that_it_audits_a_change_itself(secure_suite, role):
    stack, name = secure_suite.stack, uuid.uuid4().hex
    settings = stack.credentials.grpc_client(role)
    async with connect(stack.address("metadata"), settings=settings) as channel:
        stub = ClusterMetadataServiceStub(channel)
        topic = cluster_pb.NewTopic(name=name, num_partitions=1, replication_factor=1)
        with audited_by_caller():
            await call_unary(stub.CreateTopics, cluster_pb.CreateTopicsRequest(topics=[topic]))
        await call_unary(stub.DeleteTopics, cluster_pb.DeleteTopicsRequest(names=[name]))

    def listed():
        lines = secure_suite.log_text("metadata").splitlines()
        found = ["changes" in line for line in lines if name in line and "audit" in line]
        return found if len(found) == 2 else None

    assert await eventually(listed) == [role is Role.OPERATOR, True]
