"""The processes of a unit. Its workers wait for a metadata service that never answers."""

import os
import signal

import psutil
import pytest
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_standalone.ports import LOOPBACK, hold_port
from fixtures.broker.unit import running_unit
from fixtures.polling import eventually


@pytest.fixture
def properties(tmp_path):
    with hold_port() as port:
        nobody = f"{LOOPBACK}:{port.number}"
        settings = {
            "broker.stateless": "true",
            "aquifer.metadata.endpoints": nobody,
            "aquifer.manager.endpoints": nobody,
            "remote.log.storage.enable": "true",
            "remote.log.storage.manager.class.name": "aquifer_client.GrpcRemoteStorageManager",
            "remote.log.metadata.manager.class.name": "aquifer_client.GrpcRemoteLogMetadataManager",
            "not.a.key": "true",
        }
        (file := tmp_path / "server.properties").write_bytes(format_properties(settings))
        yield file


async def started(unit):
    """Waits until both workers have their scratch space, and returns their process ids."""
    await eventually(
        lambda: len(list(unit.scratch.glob("worker-*/*"))) == len(unit.pids()) == 2, 60
    )
    return unit.pids()


def is_gone(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_a_signal_stops_all_workers_and_empties_the_scratch_space(
    properties, tmp_path, number
):
    (left := tmp_path / "stateless.scratch/of-a-larger-unit").mkdir(parents=True)
    async with running_unit(properties, tmp_path) as unit:
        pids = await started(unit)
        assert not left.exists()
        unit.process.send_signal(number)
        assert await unit.process.wait() == 0
    assert all(map(is_gone, pids.values()))
    assert not list(unit.scratch.iterdir())
    assert sorted(line["worker"] for line in unit.logged("unknown_key")) == [0, 1]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
async def test_a_worker_is_replaced_and_leaves_the_files_of_the_other(properties, tmp_path, number):
    async with running_unit(properties, tmp_path) as unit:
        pids = await started(unit)
        (cached := unit.scratch / "worker-0/cached").touch()
        os.kill(pids[1], number)
        await eventually(lambda: len(unit.logged("unknown_key")) == 3, 60)
        assert unit.logged("unknown_key")[-1]["worker"] == 1
        assert not is_gone(pids[0])
        assert cached.exists()


async def test_a_killed_parent_takes_even_a_hung_worker_along(properties, tmp_path):
    async with running_unit(properties, tmp_path) as unit:
        pids = await started(unit)
        os.kill(pids[1], signal.SIGSTOP)
    await eventually(lambda: all(map(is_gone, pids.values())), 60)
    assert not unit.logged("broker_stopped")


async def test_a_second_unit_cannot_use_the_same_directory(properties, tmp_path):
    async with running_unit(properties, tmp_path) as unit:
        await started(unit)
        async with running_unit(properties, tmp_path, log="second.log") as second:
            assert await second.process.wait() == 2
        [line] = second.log.read_text().splitlines()
        assert "another process uses it" in line
        assert len(list(unit.scratch.iterdir())) == 2


async def test_a_configuration_error_of_a_worker_stops_the_unit_with_code_2(properties, tmp_path):
    missing = f"aquifer.tls.ca.file={tmp_path}/missing"
    async with running_unit(properties, tmp_path, missing) as unit:
        assert await unit.process.wait() == 2
    assert "aquifer-broker: worker " in unit.log.read_text()
    assert all(map(is_gone, unit.pids().values()))
