"""Starts the standalone cluster of a data folder as a background process, and finds, changes and stops it.

That process, the *supervisor*, runs all others. Once they are ready it writes the *state* file,
with its pid, addresses and options. The commands here return their exit code.
"""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from aquifer_admin.terminal.escaping import EscapingConsole
from aquifer_core.errors import PreconditionError, UnavailableError
from rich.table import Column, Table

from aquifer_standalone.backends import Backends
from aquifer_standalone.control import Message, send_request
from aquifer_standalone.instructions import command_on, connection_instructions, restart_advice
from aquifer_standalone.layout import Options, select_layout
from aquifer_standalone.run import STATE_FILE
from aquifer_standalone.stack import STATELESS
from aquifer_standalone.supervisor import supervisor_pid

_START_S = 120.0
STOP_S = 180.0
"""How long `down` waits; longer than all parts may take sequentially."""
_POLL_S = 0.1
_TAIL_LINES = 15
_OPPOSITES = {"--stateless": "--no-stateless", "--no-console": "--console"}

_console = EscapingConsole(markup=False)


def up(data_dir: Path, backends: Backends, options: Options) -> int:
    """Starts everything unless it runs already, and prints where clients connect.

    Raises:
        UnavailableError: it did not become ready; the text has the end of its log.
        PreconditionError: it is running, but not as an option asks for.
    """
    flags = {
        "--brokers": options.brokers,
        "--coordinators": options.coordinators,
        "--stateless": options.stateless,
        "--read-replica": options.read_replica,
        "--replica-topics": options.replica_topics,
        "--secure": options.secure,
        "--otlp": options.otlp,
        "--port-offset": options.port_offset,
        "--no-console": None if options.console is None else not options.console,
    }
    # An option that the user has omitted is None.
    given = {name: value for name, value in flags.items() if value is not None}
    state = _running(data_dir)
    if state is None:
        select_layout(data_dir, options)  # Called only to reject invalid options before the start.
        data_dir.mkdir(parents=True, exist_ok=True)
        (data_dir / STATE_FILE).unlink(missing_ok=True)
        log_file = data_dir / "standalone.log"
        command = [sys.executable, "-m", "aquifer_standalone", "--log-level", "info", "run"]
        command += ["--data", str(data_dir), *_as_arguments(given)]
        command += ["--store", backends.store, "--database", backends.database]
        with log_file.open("ab") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        state = _wait_until_ready(process, data_dir, log_file)
    _check_options(data_dir, given, state)
    return status(data_dir)


def add_broker(data_dir: Path, *, rack: str | None = None, stateless: bool = False) -> int:
    """Starts one more broker, which later starts of the folder keep."""
    properties = ({"broker.rack": rack} if rack else {}) | dict(STATELESS if stateless else {})
    added = _request(data_dir, action="add", properties=properties)
    _console.out_lines(f"broker {added['broker']} is running at {added['address']}")
    return 0


def add_coordinator(data_dir: Path) -> int:
    """Starts one more coordinator, which later starts of the folder keep."""
    added = _request(data_dir, action="add-coordinator")
    _console.out_lines(f"a coordinator is running at {added['address']}")
    return 0


def stop_broker(data_dir: Path, number: int) -> int:
    """Stops a broker until `start_broker`, also across starts of the folder."""
    _request(data_dir, action="stop", broker=number)
    start = command_on(data_dir, "start-broker", str(number))
    _console.out_lines(f"broker {number} is stopped; `{start}` brings it back")
    return 0


def start_broker(data_dir: Path, number: int) -> int:
    """Starts a stopped broker again."""
    started = _request(data_dir, action="start", broker=number)
    _console.out_lines(f"broker {number} is running at {started['address']}")
    return 0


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
    instructions = connection_instructions(data_dir, state)
    state.pop("options", None)
    table = Table("", Column(overflow="fold"), title="Aquifer is up", show_header=False)
    for name, value in state.items():
        table.add_row(name.replace("_", "."), str(value))
    _console.print(table)
    for line in instructions:
        _console.out_lines(line)
    return 0


def _as_arguments(options: dict[str, Any]) -> list[str]:
    """Formats options as command-line arguments. A flag that is False becomes its opposite flag."""
    return [
        (name if value else _OPPOSITES[name]) if isinstance(value, bool) else f"{name}={value}"
        for name, value in options.items()
    ]


def _check_options(data_dir: Path, given: dict[str, Any], state: dict[str, Any]) -> None:
    """Raises `PreconditionError` if the running cluster differs from an option that the user has given."""
    running = state["options"]
    # The user asks for no endpoint with `--otlp=""`, so a missing endpoint must equal "".
    running["--otlp"] = running.get("--otlp") or ""
    differing = {name: value for name, value in given.items() if running.get(name) != value}
    if not differing:
        return
    wanted = " ".join(_as_arguments(differing))
    remedy = restart_advice(data_dir, *_as_arguments(differing))
    if differing.keys() == {"--brokers"}:
        remedy += ", or use `add-broker` and `stop-broker`"
    elif differing.keys() == {"--coordinators"}:
        remedy += ", or use `add-coordinator` for one more"
    raise PreconditionError(f"{data_dir} is already running, without {wanted}; {remedy}")


def _request(data_dir: Path, **request: Any) -> Message:
    """Sends a control request to the folder's running cluster, and returns the response."""
    if _running(data_dir) is None:
        raise PreconditionError(
            f"nothing is running on {data_dir}; run `{command_on(data_dir, 'up')}` first, or name "
            "the folder with --data"
        )
    return send_request(data_dir, request)


def _wait_until_ready(
    process: subprocess.Popen[bytes], data_dir: Path, log_file: Path
) -> dict[str, Any]:
    """Waits until the cluster is ready, and returns its state.

    If the process exits or takes too long, it is terminated, and the error has the end of its log.
    """
    deadline = time.monotonic() + _START_S
    while (state := _running(data_dir)) is None:
        if process.poll() is not None or time.monotonic() > deadline:
            process.terminate()
            lines = log_file.read_text(errors="replace").splitlines()[-_TAIL_LINES:]
            raise UnavailableError("not ready; the end of its log:\n" + "\n".join(lines))
        time.sleep(_POLL_S)
    return state


def _running(data_dir: Path) -> dict[str, Any] | None:
    """Returns the content of the folder's state file, or None unless its cluster is running and ready."""
    try:
        state: dict[str, Any] = json.loads((data_dir / STATE_FILE).read_text())
    except FileNotFoundError, json.JSONDecodeError:
        return None
    # The pid may have been reused, because the file survives a power failure.
    return state if supervisor_pid(data_dir) == state["pid"] else None


def _alive(pid: int) -> bool:
    """Returns whether a process exists and is not a zombie."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError:
        return True  # Not every system has /proc, and the signal did find the process.
    # The text begins like `1234 (command name) Z`, where the state Z means a zombie.
    _, _, after_name = stat.rpartition(")")
    process_state = after_name.split()[0]
    return process_state != "Z"
