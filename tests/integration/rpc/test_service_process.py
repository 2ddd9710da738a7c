import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata.settings import MetadataSettings
from aquifer_storage.settings import StorageSettings

SCRIPT = """
import asyncio, os, sys
from aquifer_rpc.process.service import run_service
from aquifer_rpc.settings import ServiceSettings
from aquifer_core.errors import InvalidConfigurationError

class Settings(ServiceSettings):
    well_known_address = os.environ.get("WELL_KNOWN")

async def main(settings):
    if "address" in sys.argv:
        return print(settings.grpc.listen)
    if "write" in sys.argv:
        os.mkdir(sys.argv[-1])
        return open(f"{sys.argv[-1]}/records", "w").close()
    print(type(asyncio.get_running_loop()).__module__)
    if "fail" in sys.argv:
        raise RuntimeError("unforeseen")
    if "refuse" in sys.argv:
        raise InvalidConfigurationError("key: say what")

arguments = [a for a in sys.argv[1:] if a.startswith("--")]
run_service("aquifer-rpc", Settings, "AQUIFER_UNIT_", main, argv=arguments)
"""


def run(tmp_path: Path, *arguments: str, **env: str) -> subprocess.CompletedProcess[str]:
    script = tmp_path / "service.py"
    script.write_text(SCRIPT)
    return subprocess.run(
        [sys.executable, str(script), *arguments],
        env={**os.environ, **env},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.parametrize(("umask", "modes"), [(0o022, [0o750, 0o640]), (0o077, [0o700, 0o600])])
def test_other_users_cannot_read_what_a_service_writes(tmp_path, umask, modes):
    folder, before = tmp_path / "data", os.umask(umask)
    try:
        run(tmp_path, "write", str(folder))
    finally:
        os.umask(before)

    assert [path.stat().st_mode & 0o777 for path in (folder, folder / "records")] == modes


def test_a_service_runs_on_uvloop_where_it_is_installed(tmp_path: Path) -> None:
    done = run(tmp_path)

    assert (done.returncode, done.stdout) == (0, "uvloop\n")


@pytest.mark.parametrize(
    ("variables", "address"),
    [
        ({}, None),
        ({"AQUIFER_UNIT_GRPC__REFLECTION": "false"}, None),
        ({"AQUIFER_UNIT_GRPC__LISTEN": "127.0.0.1:0"}, "127.0.0.1:0"),
        ({"aquifer_unit_grpc": '{"listen": "127.0.0.2:1"}'}, "127.0.0.2:1"),
    ],
)
def test_a_program_takes_its_well_known_address_unless_it_is_given_one(
    tmp_path: Path, variables: dict[str, str], address: str | None
) -> None:
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        known = f"127.0.0.1:{reserved.getsockname()[1]}"
        assert (
            run(tmp_path, "address", WELL_KNOWN=known, **variables).stdout
            == f"{address or known}\n"
        )


def test_a_second_copy_takes_a_free_port(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as first:
        known = f"127.0.0.1:{first.getsockname()[1]}"
        assert run(tmp_path, "address", WELL_KNOWN=known).stdout == "127.0.0.1:0\n"


def test_the_settings_of_a_service_still_ask_for_a_free_port() -> None:
    services = (StorageSettings, MetadataSettings, ManagerSettings, CoordinatorSettings)
    assert {each.model_fields["grpc"].default.listen for each in services} == {"127.0.0.1:0"}
    known = ["127.0.0.1:7100", "127.0.0.1:7200", "127.0.0.1:7300", None]
    assert [each.well_known_address for each in services] == known


def test_a_misspelt_setting_ends_with_code_2_and_one_line(tmp_path: Path) -> None:
    done = run(tmp_path, AQUIFER_UNIT_LOG__LEVLE="info")

    assert done.returncode == 2
    assert done.stderr == (
        "aquifer-rpc: AQUIFER_UNIT_LOG__LEVLE is not a setting; "
        "did you mean AQUIFER_UNIT_LOG__LEVEL?\n"
    )


def test_a_setting_refused_later_ends_the_same_way(tmp_path: Path) -> None:
    done = run(tmp_path, "refuse")

    assert done.returncode == 2
    assert done.stderr.splitlines()[-1] == "aquifer-rpc: key: say what"
    assert "Traceback" not in done.stderr


def test_an_unforeseen_failure_ends_with_code_1_and_its_traceback(tmp_path: Path) -> None:
    done = run(tmp_path, "fail", AQUIFER_UNIT_LOG__FORMAT="json")

    assert done.returncode == 1
    assert '"event": "service_failed"' in done.stderr
    assert "RuntimeError: unforeseen" in done.stderr


def test_version_and_help_are_printed(tmp_path: Path) -> None:
    assert run(tmp_path, "--version").stdout.startswith("aquifer-rpc 0.")
    assert "AQUIFER_UNIT_" in run(tmp_path, "--help").stdout
    assert run(tmp_path, "--nonsense").returncode == 2


@pytest.mark.parametrize(
    ("statement", "error"),
    [
        ("", "set AQUIFER_UNIT_GRPC__AUTH__IDENTITIES_FILE with TLS"),
        ("false", "AQUIFER_PRIVATE_NETWORK=true"),
        ("10.0.0.0/8", "must be true or false"),
        ("True", None),
    ],
)
def test_an_exposed_service_ends_before_it_does_anything(tmp_path, statement, error):
    variables = {"AQUIFER_UNIT_GRPC__LISTEN": "0.0.0.0:1", "AQUIFER_PRIVATE_NETWORK": statement}
    done = run(tmp_path, "address", **variables)

    assert (done.returncode, done.stdout) == ((2, "") if error else (0, "0.0.0.0:1\n"))
    if error:
        [line] = done.stderr.splitlines()
        assert error in line
