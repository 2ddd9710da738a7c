"""Runs the stack in the foreground and records its addresses on disk."""

import asyncio
import json
import os
import signal
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

from aquifer_standalone.backends import Backends
from aquifer_standalone.security.credentials import is_secure
from aquifer_standalone.security.instructions import client_instructions
from aquifer_standalone.stack import STATELESS, Stack, StackSettings

STATE_FILE = "standalone.json"


async def run_until_signal(
    data_dir: Path,
    brokers: int,
    otlp_endpoint: str | None,
    backends: Backends,
    *,
    secure: bool = False,
    coordinators: int = 1,
    stateless: bool = False,
) -> int:
    """Starts everything on the ports of the README, serves until SIGTERM or SIGINT, stops everything."""
    stack = Stack(
        StackSettings(
            data_dir=data_dir,
            brokers=brokers,
            coordinators=coordinators,
            broker=STATELESS if stateless else {},
            stable_ports=True,
            otlp_endpoint=otlp_endpoint,
            backends=backends,
            secure=secure or is_secure(data_dir),
        )
    )

    def on_ready() -> dict[str, Any]:
        backends.record(data_dir)
        if stack.credentials:
            print(client_instructions(stack.credentials, stack.bootstrap), flush=True)  # noqa: T201
        return describe(stack)

    return await serve_until_signal(stack, data_dir / STATE_FILE, on_ready)


async def serve_until_signal(
    suite: AbstractAsyncContextManager[Any],
    state_file: Path,
    on_ready: Callable[[], dict[str, Any]],
) -> int:
    """Runs the suite until SIGTERM or SIGINT; a signal during start-up aborts it.

    The state file exists exactly while everything is ready.
    """
    stopping = asyncio.Event()
    serving = False
    running = asyncio.current_task()
    assert running is not None

    def stop() -> None:
        if not serving and not stopping.is_set():
            running.cancel()
        stopping.set()

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop)
    try:
        async with suite:
            serving = True
            _write(state_file, on_ready())
            try:
                await stopping.wait()
            finally:
                _remove(state_file)
    except asyncio.CancelledError:
        if not stopping.is_set():
            raise
        running.uncancel()
    return 0


def describe(stack: Stack) -> dict[str, Any]:
    """Running processes and their addresses, as plain data."""
    parts = ("storage", "metadata", "manager", "coordinator", "s3", "postgres")
    return {
        "pid": os.getpid(),
        "bootstrap_servers": stack.bootstrap,
        **{name: stack.address(name) for name in parts if stack.runs(name)},
        "logs": str(stack.supervisor.data_dir / "logs"),
        **({"credentials": str(stack.credentials.folder)} if stack.credentials else {}),
    }


def _write(file: Path, state: dict[str, Any]) -> None:
    fresh = file.with_suffix(".new")
    fresh.write_text(json.dumps(state, indent=2) + "\n")
    fresh.replace(file)


def _remove(file: Path) -> None:
    file.unlink(missing_ok=True)
