"""What `up` and the broker commands make of a folder, and of a cluster that is running on it."""

import asyncio
import json
import os
import stat
from dataclasses import replace

import pytest
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError, PreconditionError
from aquifer_standalone.backends import Backends
from aquifer_standalone.background import add_broker, stop_broker, up
from aquifer_standalone.control import send_request, serving_requests
from aquifer_standalone.layout import Layout, Options, select_layout
from aquifer_standalone.run import STATE_FILE
from aquifer_standalone.supervisor import Supervisor

OPTIONS = {"--brokers": 1, "--coordinators": 1, "--otlp": None, "--port-offset": 0}


@pytest.fixture
async def running(tmp_path):
    """Writes the state of a cluster whose supervisor is this process."""
    async with Supervisor([], data_dir=tmp_path):
        yield lambda **state: (tmp_path / STATE_FILE).write_text(
            json.dumps({"pid": os.getpid(), "bootstrap_servers": "127.0.0.1:9092"} | state)
        )


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"brokers": 2}, "--brokers=2"),
        ({"otlp": "http://traces:4317"}, "--otlp=http://traces:4317"),
        ({"coordinators": 0}, "--coordinators=0"),
        ({"stateless": True}, "--stateless"),
        ({"secure": True}, "--secure"),
        ({"port_offset": 1000}, "--port-offset=1000"),
        ({"console": False}, "--no-console"),
    ],
)
async def test_up_does_not_ignore_options_of_a_running_cluster(tmp_path, running, change, named):
    running(options=OPTIONS)
    for same in (Options(), Options(brokers=1, otlp="")):
        assert up(tmp_path, Backends(), same) == 0
    with pytest.raises(PreconditionError, match=f"then `aquifer-standalone up {named} --data "):
        up(tmp_path, Backends(), Options(**change))


async def test_up_names_the_options_that_undo_others(tmp_path, running):
    running(options={"--stateless": True, "--no-console": True, "--otlp": "http://traces:4317"})
    with pytest.raises(PreconditionError, match="up --no-stateless --otlp= --console"):
        up(tmp_path, Backends(), Options(stateless=False, console=True, otlp=""))


async def test_broker_commands_need_a_cluster_that_takes_requests(tmp_path, running):
    with pytest.raises(PreconditionError, match="nothing is running"):
        add_broker(tmp_path)
    running()
    with pytest.raises(PreconditionError, match="takes no requests"):
        stop_broker(tmp_path, 1)


async def test_requests_reach_a_folder_whose_path_is_too_long_for_a_socket(tmp_path):
    folder = tmp_path / ("x" * 120)
    folder.mkdir()

    async def handle(request):
        if not request:
            raise InvalidRequestError("empty")
        return {"got": request}

    async with serving_requests(folder, handle):
        assert stat.S_IMODE((folder / "control.sock").stat().st_mode) == 0o600
        assert await asyncio.to_thread(send_request, folder, {"a": 1}) == {"got": {"a": 1}}
        with pytest.raises(PreconditionError, match="empty"):
            await asyncio.to_thread(send_request, folder, {})
    assert not list(folder.iterdir())


def test_a_folder_keeps_its_ports_and_changed_brokers(tmp_path):
    assert select_layout(tmp_path, Options(brokers=2)) == Layout(brokers=2)
    layout = Layout(
        port_offset=1000,
        brokers=4,
        stopped_brokers=(2,),
        broker_overrides={4: {"broker.rack": "b"}},
    )
    layout.record(tmp_path)
    assert (
        select_layout(tmp_path, Options()) == select_layout(tmp_path, Options(brokers=3)) == layout
    )
    assert select_layout(tmp_path, Options(port_offset=0)) == replace(layout, port_offset=0)
    with pytest.raises(InvalidConfigurationError, match=r"has the brokers \[1, 3, 4\]"):
        select_layout(tmp_path, Options(brokers=4))


def test_an_omitted_option_means_what_the_folder_had(tmp_path):
    first = {"coordinators": 0, "stateless": True, "otlp": "http://traces:4317", "console": False}
    select_layout(tmp_path, Options(brokers=4, **first)).record(tmp_path)
    assert select_layout(tmp_path, Options()) == Layout(brokers=4, **first)
    undone = Options(coordinators=1, stateless=False, otlp="", console=True)
    assert select_layout(tmp_path, undone) == Layout(brokers=4)


def test_a_lower_count_stops_brokers_and_a_higher_one_brings_them_back(tmp_path):
    Layout(brokers=3).record(tmp_path)
    fewer = select_layout(tmp_path, Options(brokers=1))
    assert fewer == Layout(brokers=3, stopped_brokers=(2, 3))
    fewer.record(tmp_path)
    assert select_layout(tmp_path, Options(brokers=4)) == Layout(brokers=4)


@pytest.mark.parametrize("text", ["", "[]", '{"port_offset": "1"}'])
def test_a_damaged_layout_is_not_taken_for_a_new_folder(tmp_path, text):
    (tmp_path / "layout.json").write_text(text)
    with pytest.raises(InvalidConfigurationError, match=r"layout\.json is invalid"):
        select_layout(tmp_path, Options())
