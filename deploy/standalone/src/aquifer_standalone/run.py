"""Runs the stack in the foreground and records its addresses on disk."""

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from aquifer_core.config.topic import is_true
from aquifer_core.errors import InvalidRequestError

from aquifer_standalone.backends import Backends
from aquifer_standalone.control import Message, serving_requests
from aquifer_standalone.layout import DEFAULT_BROKERS, Layout, select_layout
from aquifer_standalone.ports import LOOPBACK
from aquifer_standalone.security.credentials import is_secure
from aquifer_standalone.security.instructions import client_instructions
from aquifer_standalone.stack import STATELESS, Stack, StackSettings, stable_port
from aquifer_standalone.trace_collector import TraceCollector

STATE_FILE = "standalone.json"


async def run_until_signal(
    data_dir: Path,
    brokers: int | None,
    otlp_endpoint: str | None,
    backends: Backends,
    *,
    secure: bool = False,
    coordinators: int | None = None,
    stateless: bool = False,
    port_offset: int | None = None,
    console: bool = True,
) -> int:
    """Starts everything on the ports of the README, serves until SIGTERM or SIGINT, stops everything.

    An option that is None has the folder's value, or its default.
    """
    layout = select_layout(data_dir, brokers, port_offset)
    collects = console and not otlp_endpoint
    collector = f"http://{LOOPBACK}:{stable_port('collector', layout.port_offset)}"
    settings = StackSettings(
        data_dir=data_dir,
        brokers=layout.brokers or (DEFAULT_BROKERS if brokers is None else brokers),
        stopped_brokers=layout.stopped_brokers,
        coordinators=1 if coordinators is None else coordinators,
        broker=STATELESS if stateless else {},
        broker_overrides=layout.broker_overrides,
        stable_ports=True,
        port_offset=layout.port_offset,
        console=console,
        otlp_endpoint=collector if collects else otlp_endpoint,
        console_shows_traces=collects,
        backends=backends,
        secure=secure or is_secure(data_dir),
    )
    stack = Stack(settings)

    def on_ready() -> dict[str, Any]:
        backends.record(data_dir)
        layout.record(data_dir)
        if stack.credentials:
            print(client_instructions(stack.credentials, stack.bootstrap), flush=True)  # noqa: T201
        if console:
            print(f"The console is at http://{stack.address('console')}", flush=True)  # noqa: T201
        return describe(stack)

    return await serve_until_signal(_running(stack, layout), data_dir / STATE_FILE, on_ready)


@asynccontextmanager
async def _running(stack: Stack, layout: Layout) -> AsyncIterator[None]:
    """The collector outlasts the stack, so that the last spans have a receiver."""
    async with AsyncExitStack() as running:
        if stack.settings.console_shows_traces:
            port = stable_port("collector", stack.settings.port_offset)
            await running.enter_async_context(TraceCollector(port))
        await running.enter_async_context(stack)
        async with serving_requests(
            stack.supervisor.data_dir, BrokerRequests(stack, layout).handle
        ):
            yield


class BrokerRequests:
    """Adds, stops and starts the brokers of a running stack, and keeps its folder's files up to date."""

    def __init__(self, stack: Stack, layout: Layout) -> None:
        self._stack = stack
        self._layout = layout

    async def handle(self, request: Message) -> Message:
        """Returns the number and address of the broker. Stopping and starting are idempotent."""
        stack, overrides = self._stack, dict(self._layout.broker_overrides)
        match request:
            case {"action": "add", "properties": dict(properties)}:
                number = await stack.add_broker(properties)
                overrides[number] = properties
            case {"action": "stop" | "start" as action, "broker": int(number)}:
                await self._switch(number, on=action == "start")
            case _:
                raise InvalidRequestError(
                    "the cluster is of another release; run `down`, then `up`"
                )
        self._layout = replace(
            self._layout,
            brokers=len(stack.brokers) + len(stack.stopped_brokers),
            stopped_brokers=tuple(stack.stopped_brokers),
            broker_overrides=overrides,
        )
        self._layout.record(stack.supervisor.data_dir)
        _write(stack.supervisor.data_dir / STATE_FILE, describe(stack))
        return {"broker": number, "address": stack.address("broker", number - 1)}

    async def _switch(self, number: int, *, on: bool) -> None:
        stack = self._stack
        known = sorted(stack.brokers + stack.stopped_brokers)
        if number not in known:
            raise InvalidRequestError(f"there is no broker {number}; the brokers are {known}")
        if on != (number in stack.brokers):
            await (stack.start_broker if on else stack.stop_broker)(number)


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
    """Running processes and their addresses, as plain data, with the options of `up` that describe them."""
    settings = stack.settings
    brokers = dict.fromkeys(stack.stopped_brokers, "stopped")
    brokers |= {each: stack.address("broker", each - 1) for each in stack.brokers}
    parts = ("storage", "metadata", "manager", "coordinator", "s3", "emulator", "postgres")
    return {
        "pid": os.getpid(),
        "bootstrap_servers": stack.bootstrap,
        **({"console": f"http://{stack.address('console')}"} if settings.console else {}),
        **{f"broker_{number}": brokers[number] for number in sorted(brokers)},
        **{name: stack.address(name) for name in parts if stack.runs(name)},
        **({"collector": settings.otlp_endpoint} if settings.console_shows_traces else {}),
        "logs": str(stack.supervisor.data_dir / "logs"),
        **({"credentials": str(stack.credentials.folder)} if stack.credentials else {}),
        "options": {
            "--brokers": len(stack.brokers),
            "--coordinators": settings.coordinators,
            "--stateless": is_true(settings.broker, "broker.stateless"),
            "--secure": settings.secure,
            "--otlp": None if settings.console_shows_traces else settings.otlp_endpoint,
            "--port-offset": settings.port_offset,
            "--no-console": not settings.console,
        },
    }


def _write(file: Path, state: dict[str, Any]) -> None:
    fresh = file.with_suffix(".new")
    fresh.write_text(json.dumps(state, indent=2) + "\n")
    fresh.replace(file)


def _remove(file: Path) -> None:
    file.unlink(missing_ok=True)
