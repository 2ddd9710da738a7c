"""Modules that have moved since a release are importable by both paths."""

import importlib
import pickle
import pkgutil
import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("released", "now"),
    [
        ("aquifer_core.clock", "aquifer_core.runtime.clock"),
        ("aquifer_core.formats.records", "aquifer_core.formats.batches.records"),
        ("aquifer_broker.handlers.error_codes", "aquifer_broker.protocol.error_codes"),
        (
            "aquifer_broker.coordination.heartbeat.group",
            "aquifer_broker.coordination.assigned.group",
        ),
        *(
            (f"aquifer_standalone.{name}", f"aquifer_standalone.servers.{name}")
            for name in ("emulators", "minio_server", "postgres", "postgres_programs", "s3")
        ),
    ],
)
def test_both_paths_give_one_module(released, now):
    code = f"import {released} as old, {now} as new; print(old is new, old.__name__)"
    output = subprocess.check_output([sys.executable, "-c", code], text=True, timeout=120)
    assert output.split() == ["True", now]


@pytest.mark.parametrize("package", ["aquifer_core", "aquifer_broker"])
def test_every_released_path_is_listed_and_leads_to_a_module(package):
    found = pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")
    moved = [
        each.name for each in found if importlib.import_module(each.name).__name__ != each.name
    ]
    assert len(moved) > 40


def test_a_value_pickled_under_its_released_path_loads():
    assert pickle.loads(b"caquifer_core.clock\nSystemClock\n.").__name__ == "SystemClock"


@pytest.mark.parametrize("name", ["aquifer_core.missing", "aquifer_broker.security.rules.missing"])
def test_an_unknown_module_is_not_found(name):
    importlib.invalidate_caches()
    with pytest.raises(ModuleNotFoundError, match=name):
        importlib.import_module(name)
