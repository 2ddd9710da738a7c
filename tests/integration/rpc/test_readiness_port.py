"""The plain HTTP port that the probes of containers ask."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.server.readiness_port import VARIABLE
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.programs import run_program
from fixtures.deployment.members import ROOT
from fixtures.polling import eventually


@pytest.fixture
def port(monkeypatch):
    with hold_port() as held:
        monkeypatch.setenv(VARIABLE, f"{LOOPBACK}:{held.number}")
        held.release()
        yield held.number


def server(**options):
    return GrpcServer(GrpcServerSettings(probe_interval_s=0.01), name="test", **options)


async def answer(port):
    """What the images' health check prints, and its exit code."""
    argv = (str(ROOT / "deploy/docker/aquifer-ready"), f"{LOOPBACK}:{port}")
    ended = await run_program(argv, timeout_s=60)
    return ended.output[:3], ended.exit_code


async def test_it_follows_the_dependencies_and_the_process_and_closes_with_the_server(port):
    lacking = {"process"}

    async def probe():
        assert "store" not in lacking

    async with server(
        probes={"store": probe}, is_process_ready=lambda: "process" not in lacking
    ) as running:
        assert await answer(port) == (b"503", 1)
        lacking.clear()
        assert await answer(port) == (b"200", 0)
        lacking.add("store")
        await eventually(lambda: not running.ready)
        assert await answer(port) == (b"503", 1)
    assert (await answer(port))[1] == 1


async def test_workers_share_it_and_idle_connections_keep_no_probe_out(port):
    async with server(), server(), AsyncExitStack() as idle:
        readers = []
        for _ in range(200):
            reader, writer = await asyncio.open_connection(LOOPBACK, port)
            readers.append(reader)
            idle.callback(writer.close)
        assert await answer(port) == (b"200", 0)
        await eventually(lambda: readers[0].at_eof() or readers[0].exception())


@pytest.mark.parametrize(
    "text",
    ["7199", "localhost:", "localhost:0", "localhost:70000", "localhost:²", "localhost:0070000"],
)
async def test_a_malformed_address_fails_the_start_and_names_the_variable(monkeypatch, text):
    monkeypatch.setenv(VARIABLE, text)
    with pytest.raises(InvalidConfigurationError, match=f"{VARIABLE}=.* is not HOST:PORT"):
        await server().__aenter__()
