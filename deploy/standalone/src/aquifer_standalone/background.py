"""Starts the suite as a background process, and finds and stops it again."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from aquifer_admin.console import EscapingConsole
from aquifer_core.errors import PreconditionError, UnavailableError
from rich.table import Table

from aquifer_standalone.backends import Backends
from aquifer_standalone.run import STATE_FILE
from aquifer_standalone.security.credentials import Credentials
from aquifer_standalone.security.instructions import client_instructions
from aquifer_standalone.supervisor import supervisor_pid

_START_S = 120.0
STOP_S = 180.0
"""How long `down` waits; longer than all parts may take sequentially."""
_POLL_S = 0.1
_TAIL_LINES = 15

_console = EscapingConsole(markup=False)


def up(
    data_dir: Path,
    brokers: int,
    otlp_endpoint: str | None,
    backends: Backends,
    *,
    secure: bool = False,
    coordinators: int = 1,
    stateless: bool = False,
) -> int:
    """Starts everything unless it runs already, and prints where clients connect.

    Raises:
        UnavailableError: it did not become ready; the text has the end of its log.
        PreconditionError: `secure` was requested, but it is running without security.
    """
    state = _running(data_dir)
    if secure and state is not None and "credentials" not in state:
        raise PreconditionError(
            f"{data_dir} is running without security; run `down`, then `up --secure`"
        )
    if state is None:
        data_dir.mkdir(parents=True, exist_ok=True)
        (data_dir / STATE_FILE).unlink(missing_ok=True)
        log_file = data_dir / "standalone.log"
        command = [sys.executable, "-m", "aquifer_standalone", "--log-level", "info", "run"]
        command += ["--data", str(data_dir), "--brokers", str(brokers)]
        command += ["--coordinators", str(coordinators)]
        command += ["--stateless"] if stateless else []
        command += ["--store", backends.store, "--database", backends.database]
        command += ["--otlp", otlp_endpoint] if otlp_endpoint else []
        command += ["--secure"] if secure else []
        with log_file.open("ab") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        _wait_until_ready(process, data_dir, log_file)
    return status(data_dir)


def down(data_dir: Path) -> int:
    """Stops the folder's cluster; succeeds if none is running.

    Raises:
        UnavailableError: it did not stop in time.
    """
    pid = supervisor_pid(data_dir)
    if pid is None:
        _console.print(f"nothing is running on {data_dir}")
        return 0
    os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + STOP_S
    while _alive(pid):
        if time.monotonic() > deadline:
            raise UnavailableError(f"process {pid} has not stopped within {STOP_S:.0f} s")
        time.sleep(_POLL_S)
    _console.print(f"stopped; the data stays in {data_dir}")
    return 0


def status(data_dir: Path) -> int:
    """Prints the folder's running processes; exit code 1 if there are none."""
    state = _running(data_dir)
    if state is None:
        starting = supervisor_pid(data_dir) is not None
        _console.print(
            f"still starting on {data_dir}" if starting else f"nothing is running on {data_dir}"
        )
        return 1
    table = Table(title="Aquifer is up", show_header=False)
    for name, value in state.items():
        table.add_row(name.replace("_", "."), str(value))
    _console.print(table)
    if "credentials" in state:
        _console.out_lines(client_instructions(Credentials(data_dir), state["bootstrap_servers"]))
    return 0


def _wait_until_ready(process: "subprocess.Popen[bytes]", data_dir: Path, log_file: Path) -> None:
    deadline = time.monotonic() + _START_S
    while _running(data_dir) is None:
        if process.poll() is not None or time.monotonic() > deadline:
            process.terminate()
            lines = log_file.read_text(errors="replace").splitlines()[-_TAIL_LINES:]
            raise UnavailableError("not ready; the end of its log:\n" + "\n".join(lines))
        time.sleep(_POLL_S)


def _running(data_dir: Path) -> dict[str, Any] | None:
    try:
        state: dict[str, Any] = json.loads((data_dir / STATE_FILE).read_text())
    except (FileNotFoundError, json.JSONDecodeError):
        return None
    # The pid may have been reused, because the file survives a power failure.
    return state if supervisor_pid(data_dir) == state["pid"] else None


def _alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return True
