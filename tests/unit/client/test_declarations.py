"""The typed clients agree with the .proto files, and load nothing that their process does not call."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from aquifer_client.services.broker_log import BrokerLogClient
from aquifer_client.services.calls import Exchange, Rpc, Stream, Unary, Upload
from aquifer_client.services.coordinator import CoordinatorServiceClient
from aquifer_client.services.manager import ManagerServiceClient
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.storage import StorageServiceClient
from google.protobuf.message_factory import GetMessageClass

PROTOS = Path(__file__).parents[3] / "protos/aquifer"
CLIENTS = {
    "broker": BrokerLogClient,
    "coordinator": CoordinatorServiceClient,
    "manager": ManagerServiceClient,
    "metadata": MetadataServiceClient,
    "storage": StorageServiceClient,
}
ONLY_FOR_THE_PLUGIN = {"WatchSegments"}
SHAPES = {
    (False, False): Unary,
    (False, True): Stream,
    (True, False): Upload,
    (True, True): Exchange,
}


def rpcs_in_protos(package):
    for file in (PROTOS / package).glob("v1/*.proto"):
        descriptor = import_module(f"aquifer.{package}.v1.{file.stem}_pb2").DESCRIPTOR
        for service in descriptor.services_by_name.values():
            for rpc in service.methods:
                if rpc.name not in ONLY_FOR_THE_PLUGIN:
                    yield f"/{service.full_name}/{rpc.name}", rpc


def declared_calls(client):
    for owner in type(client).__mro__:
        yield from (
            getattr(client, name) for name, value in vars(owner).items() if isinstance(value, Rpc)
        )


@pytest.mark.parametrize("package", CLIENTS)
def test_every_rpc_is_declared_once_with_its_shape_and_messages(package):
    rpcs = dict(rpcs_in_protos(package))
    calls = list(declared_calls(CLIENTS[package](None)))
    assert sorted(call.method.path for call in calls) == sorted(rpcs)
    for call in calls:
        rpc = rpcs[call.method.path]
        assert type(call) is SHAPES[rpc.client_streaming, rpc.server_streaming], rpc.name
        assert call.method.decode(b"").DESCRIPTOR is rpc.output_type, rpc.name
        if isinstance(call, Unary | Stream):
            assert call.new_request is GetMessageClass(rpc.input_type), rpc.name


def test_options_belong_to_one_call():
    manager = ManagerServiceClient(None)
    changed = manager.run_task.within(3).retrying(True).routed_by(b"key").options
    assert (changed.deadline_s, changed.retry, changed.affinity) == (3, True, b"key")
    declared = manager.run_task.options
    assert (declared.deadline_s, declared.retry, declared.affinity) == (None, False, None)


def test_a_client_loads_neither_other_services_nor_kafka_libraries():
    script = "import sys; from aquifer_client import ClusterMetadataClient; print(*sys.modules)"
    run = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    unwanted = ("aiokafka", "kio", "aquifer.manager.", "aquifer.coordinator.", "aquifer.broker.")
    assert [name for name in run.stdout.split() if name.startswith(unwanted)] == []
