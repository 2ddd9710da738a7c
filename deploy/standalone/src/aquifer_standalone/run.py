"""Runs the stack, which is all processes of a standalone cluster, in the foreground.

While the stack is ready, the *state file* in its data folder has its addresses and options. The
folder's *layout* has the options that it remembers for the next start.
"""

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
from aquifer_rpc.auth.identities import Role

from aquifer_standalone.backends import Backends
from aquifer_standalone.control import Message, serving_requests
from aquifer_standalone.instructions import connection_instructions, restart_advice
from aquifer_standalone.layout import Layout, Options, select_layout
from aquifer_standalone.read_replica import ReadReplica, ReplicaSettings
from aquifer_standalone.security.credentials import is_secure
from aquifer_standalone.stack import STATELESS, Stack, StackSettings, stable_port
from aquifer_standalone.trace_collector import TraceCollector

STATE_FILE = "standalone.json"


async def run_until_signal(data_dir: Path, backends: Backends, options: Options) -> int:
    """Runs the stack on its documented ports until SIGTERM or SIGINT, and returns the exit code."""
    layout = select_layout(data_dir, options)
    # Telemetry goes to the user's `--otlp` endpoint. Without one, a stack with a console runs its
    # own trace collector.
    runs_collector = layout.console and not layout.otlp
    user_endpoint = layout.otlp or None
    settings = StackSettings(
        data_dir=data_dir,
        brokers=layout.brokers,
        stopped_brokers=layout.stopped_brokers,
        coordinators=layout.coordinators,
        broker=STATELESS if layout.stateless else {},
        broker_overrides=layout.broker_overrides,
        metadata_topic=layout.metadata_topic,
        stable_ports=True,
        port_offset=layout.port_offset,
        console=layout.console,
        otlp_endpoint=layout.collector if runs_collector else user_endpoint,
        console_shows_traces=runs_collector,
        backends=backends,
        secure=options.secure or is_secure(data_dir),
    )
    stack, replica = Stack(settings), None
    if layout.read_replica:
        replica = ReadReplica(
            stack,
            ReplicaSettings(
                brokers=layout.read_replica, topics=layout.replica_topics, console=layout.console
            ),
        )

    def on_ready() -> dict[str, Any]:
        """Saves the options, prints how to connect, and returns the content of the state file."""
        backends.record(data_dir)
        layout.record(data_dir)
        state = describe(stack, replica)
        for line in connection_instructions(data_dir, state):
            print(line, flush=True)  # noqa: T201
        if layout.console:
            print(f"The console is at http://{stack.address('console')}", flush=True)  # noqa: T201
        return state

    return await serve_until_signal(
        _running(stack, layout, replica), data_dir / STATE_FILE, on_ready
    )


@asynccontextmanager
async def _running(
    stack: Stack, layout: Layout, replica: ReadReplica | None
) -> AsyncIterator[None]:
    """Runs the stack and the read replica, and serves control requests, while the context is open.

    The trace collector starts first and stops last, so that it receives the processes' last spans.
    """
    async with AsyncExitStack() as running:
        if stack.settings.console_shows_traces:
            port = stable_port("collector", stack.settings.port_offset)
            credentials = stack.credentials
            # In a secure stack, a query of the collector needs the viewer's or operator's token.
            tokens = (
                [credentials.token_file(role) for role in (Role.VIEWER, Role.OPERATOR)]
                if credentials
                else []
            )
            await running.enter_async_context(TraceCollector(port, tokens))
        await running.enter_async_context(stack)
        if replica is not None:
            await replica.start()
        async with serving_requests(
            stack.supervisor.data_dir, BrokerRequests(stack, layout, replica).handle
        ):
            yield


class BrokerRequests:
    """Handles the control requests that add, stop and start brokers, or add coordinators, in a running stack.

    It keeps the folder's layout and state file up to date.
    """

    def __init__(self, stack: Stack, layout: Layout, replica: ReadReplica | None = None) -> None:
        self._stack = stack
        self._replica = replica
        self._layout = layout

    async def handle(self, request: Message) -> Message:
        """Carries out a control request, and records the resulting layout in the data folder.

        The response has the address of the broker or coordinator concerned, and for a broker also
        its number. Stopping and starting a broker are idempotent.
        """
        stack, overrides = self._stack, dict(self._layout.broker_overrides)
        match request:
            case {"action": "add-coordinator"}:
                address = await stack.add_coordinator()
                self._record(replace(self._layout, coordinators=len(stack.coordinators)))
                return {"address": address}
            case {"action": "add", "properties": dict(properties)}:
                number = await stack.add_broker(properties)
                overrides[number] = properties
            case {"action": "stop" | "start" as action, "broker": int(number)}:
                await self._switch(number, on=action == "start")
            case _:
                raise InvalidRequestError(
                    f"the cluster does not know this request; {restart_advice(stack.settings.data_dir)}"
                )
        layout = replace(
            self._layout,
            brokers=len(stack.brokers) + len(stack.stopped_brokers),
            stopped_brokers=tuple(stack.stopped_brokers),
            broker_overrides=overrides,
        )
        self._record(layout)
        return {"broker": number, "address": stack.address("broker", number - 1)}

    def _record(self, layout: Layout) -> None:
        self._layout, data_dir = layout, self._stack.supervisor.data_dir
        layout.record(data_dir)
        _write(data_dir / STATE_FILE, describe(self._stack, self._replica))

    async def _switch(self, number: int, *, on: bool) -> None:
        stack = self._stack
        known = sorted(stack.brokers + stack.stopped_brokers)
        if number not in known:
            raise InvalidRequestError(f"there is no broker {number}; the brokers are {known}")
        is_on = number in stack.brokers
        if on and not is_on:
            await stack.start_broker(number)
        elif is_on and not on:
            await stack.stop_broker(number)


async def serve_until_signal(
    suite: AbstractAsyncContextManager[Any],
    state_file: Path,
    on_ready: Callable[[], dict[str, Any]],
) -> int:
    """Runs processes until SIGTERM or SIGINT, and returns the exit code 0.

    Entering the context `suite` starts the processes, and leaving it stops them.

    A signal during start-up aborts the start. The state file exists exactly while everything is
    ready, and holds what `on_ready` returns.
    """
    stopping = asyncio.Event()
    serving = False
    own_task = asyncio.current_task()
    assert own_task is not None

    def stop() -> None:
        # The first signal during start-up cancels the start. Later signals do not cancel again,
        # which would interrupt the cleanup.
        if not serving and not stopping.is_set():
            own_task.cancel()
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
                state_file.unlink(missing_ok=True)  # noqa: ASYNC240
    except asyncio.CancelledError:
        if not stopping.is_set():
            raise
        own_task.uncancel()  # `stop` cancelled the start, which counts as a normal exit.
    return 0


def describe(stack: Stack, replica: ReadReplica | None = None) -> dict[str, Any]:
    """Returns the content of the state file.

    It has this process's id, the addresses of the stack's processes, and the options of `up` that
    are in effect. `aquifer-standalone status` prints the entries in this order.
    """
    settings = stack.settings
    state: dict[str, Any] = {"pid": os.getpid(), "bootstrap_servers": stack.bootstrap}
    if settings.console:
        state["console"] = f"http://{stack.address('console')}"
    brokers = dict.fromkeys(stack.stopped_brokers, "stopped")
    brokers |= {number: stack.address("broker", number - 1) for number in stack.brokers}
    for number in sorted(brokers):
        state[f"broker_{number}"] = brokers[number]
    for number, name in enumerate(stack.coordinators):
        state[name.replace("-", "_")] = stack.address("coordinator", number)
    for name in ("storage", "metadata", "manager", "s3", "emulator", "postgres"):
        if stack.runs(name):
            state[name] = stack.address(name)
    if settings.console_shows_traces:
        state["collector"] = settings.otlp_endpoint
    if replica is not None:
        state |= _replica_addresses(replica)
    state["logs"] = str(stack.supervisor.data_dir / "logs")
    if stack.credentials:
        state["credentials"] = str(stack.credentials.folder)
    state["options"] = _options_in_effect(stack, replica)
    return state


def _options_in_effect(stack: Stack, replica: ReadReplica | None) -> dict[str, Any]:
    """Returns the value that each option of `up` has in a running stack."""
    settings = stack.settings
    return {
        "--brokers": len(stack.brokers),
        # A stack without brokers runs no coordinators, and reports the configured number instead.
        "--coordinators": len(stack.coordinators) or settings.coordinators,
        "--stateless": is_true(settings.broker, "broker.stateless"),
        "--read-replica": replica.settings.brokers if replica else 0,
        "--replica-topics": replica.settings.topics if replica else None,
        "--secure": settings.secure,
        # The address of the console's own trace collector does not come from `--otlp`.
        "--otlp": None if settings.console_shows_traces else settings.otlp_endpoint,
        "--port-offset": settings.port_offset,
        "--no-console": not settings.console,
    }


def _replica_addresses(replica: ReadReplica) -> dict[str, str]:
    console = {"replica_console": f"http://{replica.console}"} if replica.console else {}
    return {
        "replica_bootstrap_servers": replica.bootstrap,
        "replica_metadata": replica.metadata,
        **console,
    }


def _write(file: Path, state: dict[str, Any]) -> None:
    fresh = file.with_suffix(".new")
    fresh.write_text(json.dumps(state, indent=2) + "\n")
    fresh.replace(file)
