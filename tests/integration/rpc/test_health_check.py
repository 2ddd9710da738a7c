"""The health check that containers run."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest
from aquifer_rpc.health_check import check, main
from aquifer_rpc.settings import GrpcServerSettings, TlsServerSettings
from aquifer_standalone.ports import hold_port
from fixtures.storage.scripted_storage import SERVICE, ScriptedStorage, serving
from fixtures.tls_authority import Authority, TlsFolder


async def _fails() -> None:
    raise ConnectionError("no database")


async def test_a_server_that_serves_is_healthy() -> None:
    async with serving(ScriptedStorage()) as server:
        address = f"127.0.0.1:{server.port}"
        assert await check(address, deadline_s=60) is None
        assert await check(address, service=SERVICE, deadline_s=60) is None


async def test_server_without_dependency_is_unhealthy() -> None:
    async with serving(ScriptedStorage(), probes={"database": _fails}) as server:
        address = f"127.0.0.1:{server.port}"
        assert await check(address, deadline_s=60) == f"{address}: NOT_SERVING"


async def test_unknown_service_is_unhealthy() -> None:
    async with serving(ScriptedStorage()) as server:
        wrong = await check(f"127.0.0.1:{server.port}", service="aquifer.none.v1.None")
        assert wrong is not None


def test_unreachable_server_prints_one_line_and_exits_1(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with hold_port() as port:
        assert main([f"127.0.0.1:{port.number}", "--timeout", "1"]) == 1
    captured = capsys.readouterr()
    assert captured.out == ""
    [line] = captured.err.splitlines()
    assert line.startswith(f"127.0.0.1:{port.number}: ")


async def test_a_container_asks_on_the_loopback_for_a_certificate_with_its_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Certificates are for the names under which others call."""
    authority = Authority()
    folder = TlsFolder(tmp_path / "tls").write(authority, pair=authority.issue(host="storage.test"))
    tls = TlsServerSettings(certificate_file=folder.certificate_file, key_file=folder.key_file)
    settings = GrpcServerSettings(tls=tls)
    async with serving(ScriptedStorage(), settings=settings) as server:
        arguments = [f"127.0.0.1:{server.port}", "--ca", str(folder.ca_file), "--timeout", "30"]
        named = [*arguments, "--server-name", "storage.test"]
        assert await asyncio.to_thread(main, named) == 0, capsys.readouterr().err
        assert await asyncio.to_thread(main, [*named, "--server-name", "another.test"]) == 1


@pytest.mark.parametrize("is_secure", [False, True])
async def test_a_passing_check_loads_no_library_but_grpc(tmp_path: Path, is_secure: bool) -> None:
    """Imports are most of its cost. A proxy in the container's environment is not for loopback."""
    authority = Authority()
    folder = TlsFolder(tmp_path / "tls").write(authority, pair=authority.issue())
    tls = TlsServerSettings(
        certificate_file=folder.certificate_file,
        key_file=folder.key_file,
        client_ca_file=folder.ca_file,
    )
    files = [
        f"--ca={folder.ca_file}",
        f"--certificate={folder.certificate_file}",
        f"--key={folder.key_file}",
    ]
    settings = GrpcServerSettings(tls=tls if is_secure else None)
    async with serving(ScriptedStorage(), settings=settings) as server:
        argv = [sys.executable, "-Ximporttime", "-m", "aquifer_rpc.health_check", "--timeout=30"]
        with hold_port() as closed:
            done = await asyncio.to_thread(
                subprocess.run,
                [*argv, f"127.0.0.1:{server.port}", *(files if is_secure else ())],
                env={"http_proxy": f"http://127.0.0.1:{closed.number}"},
                capture_output=True,
                text=True,
                timeout=120,
            )
    assert done.returncode == 0, done.stderr
    loaded = {line.rpartition("| ")[2].strip() for line in done.stderr.splitlines()}
    assert "grpc" in loaded
    assert not loaded & {"opentelemetry", "pydantic", "structlog"}
    assert not [name for name in loaded if name.startswith("aquifer_core.")]


@pytest.mark.parametrize(
    ("option", "name", "problem"),
    [
        ("--ca", "absent", "cannot be read"),
        ("--ca", "text", "valid PEM"),
        ("--key", "text", "must be set together"),
    ],
)
def test_a_bad_tls_file_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str, name: str, problem: str
) -> None:
    (tmp_path / "text").write_text("no certificate")
    with hold_port() as port:
        assert main([f"127.0.0.1:{port.number}", option, str(tmp_path / name)]) == 1
    [line] = capsys.readouterr().err.splitlines()
    assert problem in line
    assert name in line
