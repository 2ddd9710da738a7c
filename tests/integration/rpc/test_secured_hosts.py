"""A server and its callers use the files of `aquifer secure`, after those were copied and the original was deleted."""

import asyncio
import shutil
import socket
from contextlib import asynccontextmanager

import pytest
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import UnauthenticatedError, UnavailableError
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings, load_settings
from aquifer_standalone.ports import hold_port
from aquifer_storage.settings import StorageSettings
from fixtures.deployment.secured_hosts import appended, install, secure, sourced
from fixtures.storage.scripted_storage import ScriptedStorage, serving

HOSTS = ["localhost", "127.0.0.1", "[::1]"]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "it's $HOME #ü"


@pytest.fixture
def storage(tmp_path, path, monkeypatch):
    """Serves a scripted storage service with the settings of its host."""

    @asynccontextmanager
    async def on(host):
        if ":" in host:
            try:
                socket.create_server(("::1", 0), family=socket.AF_INET6).close()
            except OSError:
                pytest.skip("this machine has no IPv6 loopback")
        folder = tmp_path / "secrets"
        with hold_port() as port:
            address = f"{host}:{port.number}"
            callers = ["--metadata=127.0.0.1:1", "--kafka=kafka", "--admin=laptop"]
            assert secure(folder, "--storage", address, *callers, "--path", path) == 0
        for own in (folder / "hosts").iterdir():
            install(folder, own.name, path)
        shutil.rmtree(folder)
        variables = sourced(path / "storage.env") | {"AQUIFER_STORAGE_BACKEND": "filesystem"}
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        settings = load_settings(StorageSettings, "AQUIFER_STORAGE_")
        async with serving(ScriptedStorage(), settings=settings.grpc):
            yield address

    return on


async def call(address, ca=None, pem=None, token=None):
    tls = ca and {"ca_file": ca, "certificate_file": pem, "key_file": pem}
    settings = GrpcClientSettings(tls=tls, token_file=token, max_attempts=1)
    async with connect(address, settings=settings) as channel:
        await RemoteStorageServiceStub(channel).GetCapabilities(pb.GetCapabilitiesRequest())


@pytest.mark.parametrize("host", HOSTS)
async def test_only_callers_with_their_files_are_served(storage, path, host):
    async with storage(host) as address:
        plugin, command = appended("", path / "kafka.properties"), sourced(path / "admin.env")
        assert plugin["rsm.config.aquifer.storage.endpoints"] == address
        assert command["AQUIFER_ADMIN_STORAGE"] == address
        ca, pem, token = (
            command[f"AQUIFER_ADMIN_{name}"] for name in ("TLS_CA", "TLS_KEY", "TOKEN_FILE")
        )

        await call(address, ca, plugin["rsm.config.aquifer.tls.key.file"])
        await call(address, ca, pem, token)
        with pytest.raises(UnauthenticatedError):
            await call(address, ca, pem)
        with pytest.raises(UnavailableError):
            await call(address, ca, token=token)
        with pytest.raises(UnavailableError):
            await call(address)


@pytest.mark.wide
@pytest.mark.parametrize("host", HOSTS)
async def test_the_plugin_is_served(storage, path, kafka_plugin, host):
    file = path / "server.properties"
    async with storage(host) as address:
        file.write_text(
            "remote.log.storage.system.enable=true\n"
            "remote.log.storage.manager.class.name=io.aquifer.kafka.GrpcRemoteStorageManager\n"
            f"remote.log.storage.manager.class.path={kafka_plugin}\n"
            "log.segment.bytes=0" + (path / "kafka.properties").read_text()
        )
        check = await asyncio.create_subprocess_exec(
            *("java", "-jar", kafka_plugin, "check", file), stdout=asyncio.subprocess.PIPE
        )
        output, _ = await check.communicate()
    assert f"storage at {address} is reachable" in output.decode()
