"""The processes and settings of stacks that are built but never started."""

from contextlib import ExitStack
from dataclasses import replace

import pytest
from aquifer_broker.config.properties import load_properties
from aquifer_core.errors import InvalidConfigurationError, PreconditionError
from aquifer_standalone.backends import Backends, Database, Store
from aquifer_standalone.layout import Layout, Options, select_layout
from aquifer_standalone.ports import release_all
from aquifer_standalone.run import describe
from aquifer_standalone.stack import STATELESS, Stack, StackSettings


@pytest.fixture
def build(tmp_path):
    backends = Backends(store=Store.EXISTING, database=Database.EXISTING)
    with ExitStack() as cleanup:

        def built(**changes):
            settings = StackSettings(data_dir=tmp_path, brokers=1, backends=backends)
            stack = Stack(replace(settings, **changes))
            for each in stack.supervisor.status():
                cleanup.callback(release_all, stack.supervisor.child(each.name).spec.ports)
            return stack

        yield built


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ["coordinator"]),
        ({"coordinators": 2}, ["coordinator", "coordinator-2"]),
        ({"coordinators": 0}, []),
        ({"brokers": 0}, []),
    ],
)
def test_one_coordinator_serves_the_brokers_by_default(build, changes, expected):
    stack = build(**changes)
    names = [each.name for each in stack.supervisor.status()]
    assert [name for name in names if "coordinator" in name] == stack.coordinators == expected
    assert ("coordinator" in describe(stack)) == bool(expected)


@pytest.mark.parametrize(
    ("store", "given", "expected"),
    [
        (Store.EMBEDDED, {}, "1000"),
        (Store.EXISTING, {}, None),
        (Store.EMBEDDED, {"diskless.wal.puts.per.second": "4"}, "4"),
        (Store.EMBEDDED, {"diskless.wal.max.puts.per.second": "10"}, None),
    ],
)
def test_brokers_upload_at_once_only_to_the_stacks_own_store(
    build, tmp_path, store, given, expected
):
    build(backends=Backends(store=store, database=Database.EXISTING), broker=given)
    properties = load_properties(tmp_path / "broker-1.properties")
    assert properties.get("diskless.wal.puts.per.second") == expected


@pytest.mark.parametrize("value", ["a\\b", "zone ä", "one\nnode.id=7"])
def test_a_brokers_property_arrives_as_it_was_given(build, tmp_path, value):
    build(broker={"broker.rack": value})
    properties = load_properties(tmp_path / "broker-1.properties")
    assert (properties["broker.rack"], properties["node.id"]) == (value, "1")


def test_a_negative_count_is_refused(build):
    with pytest.raises(InvalidConfigurationError, match="coordinators=-1: use 0 or more"):
        build(coordinators=-1)


def test_a_stateless_broker_has_no_id_and_spares_the_disk_of_an_earlier_run(build, tmp_path):
    disk = build().log_dir(1)
    scratch = build(broker=STATELESS).log_dir(1)
    properties = load_properties(tmp_path / "broker-1.properties")
    assert "node.id" not in properties
    assert properties["log.dirs"] == str(scratch) != str(disk)


async def test_a_change_of_brokers_that_cannot_work_changes_nothing(build):
    with pytest.raises(PreconditionError, match="has no manager"):
        await build(brokers=0).add_broker()
    stack = build()
    stack.log_dir(1).mkdir()
    with pytest.raises(PreconditionError, match=r"no broker 2; it has \[1\]"):
        await stack.replace_brokers(1, 2)
    assert stack.log_dir(1).exists()


def test_a_stopped_broker_keeps_its_number_and_is_not_started(build, tmp_path):
    stack = build(brokers=3, stopped_brokers=(2,), broker_overrides={3: {"broker.rack": "b"}})
    names = [each.name for each in stack.supervisor.status() if "broker" in each.name]
    assert (names, stack.stopped_brokers) == (["broker-1", "broker-3"], [2])
    assert stack.address("broker", 1) not in stack.bootstrap
    assert load_properties(tmp_path / "broker-3.properties")["broker.rack"] == "b"
    assert describe(stack)["broker_2"] == "stopped"


@pytest.mark.parametrize("secure", [False, True])
def test_the_console_views_its_own_cluster_whatever_the_shell_has_set(build, secure):
    stack = build(console=True, secure=secure, otlp_endpoint="http://traces:4317")
    environment = stack.supervisor.child("console").spec.env
    assert environment["AQUIFER_ADMIN_METADATA"] == stack.address("metadata")
    assert environment["AQUIFER_ADMIN_COLLECTOR"] == ""
    token = environment["AQUIFER_ADMIN_TOKEN_FILE"]
    assert token == (str(stack.credentials.token_file("viewer")) if secure else "")
    assert describe(stack)["console"] == f"http://{stack.address('console')}"


def test_storage_starts_after_the_metadata_service(build):
    assert "metadata" in build().supervisor.child("storage").spec.depends_on


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"brokers": 4, "coordinators": 2}, {"brokers": 4, "coordinators": 2}),
        ({"brokers": 0}, {"brokers": 0}),
        ({"coordinators": 0}, {"coordinators": 0}),
        ({"broker": STATELESS}, {"stateless": True}),
        ({"otlp_endpoint": "http://127.0.0.1:4317"}, {"otlp": "http://127.0.0.1:4317"}),
        ({"console": True, "otlp_endpoint": Layout().collector}, {"console": True}),
    ],
)
def test_the_options_of_an_earlier_release_are_derived(build, tmp_path, settings, expected):
    leave_logs(build(**settings))
    (tmp_path / "layout.json").write_text(
        '{"port_offset": 0, "brokers": null, "stopped_brokers": [], "broker_overrides": {}}'
    )
    assert select_layout(tmp_path, Options()) == Layout(
        **{"brokers": 1, "console": False} | expected
    )


def test_a_folder_without_a_layout_keeps_the_brokers_that_have_run(build, tmp_path):
    stack = build(brokers=4, metadata_topic=True, otlp_endpoint="http://127.0.0.1:40123")
    assert select_layout(tmp_path, Options()) == Layout()
    leave_logs(stack)
    assert select_layout(tmp_path, Options()) == Layout(brokers=4, metadata_topic=True)


def leave_logs(stack):
    for each in stack.supervisor.status():
        each.log_file.parent.mkdir(exist_ok=True)
        each.log_file.touch()
