"""Startup and shutdown of a service process."""

import asyncio
import importlib
import socket
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Any, Final, NoReturn

import structlog
from aquifer_core import __version__
from aquifer_core.errors import (
    InvalidConfigurationError,
    PreconditionError,
    RemoteStorageUnavailableError,
)
from aquifer_core.text.escaping import one_line

from aquifer_rpc.process.allocator import keep_freed_memory
from aquifer_rpc.process.environment import is_in_environment, load_settings, suspicious_secrets
from aquifer_rpc.process.gc_tuning import spare_what_was_loaded
from aquifer_rpc.process.open_files import raise_open_files_limit
from aquifer_rpc.process.private_files import keep_files_private
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.process.workers import Heartbeat, WorkerProcesses, shared_address
from aquifer_rpc.server.protection import check_protection
from aquifer_rpc.settings import ServiceSettings
from aquifer_rpc.telemetry.log_setup import configure_logging, log_failure, log_unhandled
from aquifer_rpc.telemetry.setup import telemetry

logger = structlog.get_logger(__name__)

EXIT_CONFIGURATION: Final = 2
_EXIT_INTERRUPTED: Final = 130
_STOP_MARGIN_S: Final = 5.0


def run_service[S: ServiceSettings](
    name: str,
    settings_type: type[S],
    prefix: str,
    serve: Callable[[S], Awaitable[None]],
    argv: list[str] | None = None,
    *,
    workers: Callable[[S], int] | None = None,
    listens: bool = True,
) -> NoReturn:
    """Runs a service until it ends, and exits the process.

    `--version` and `--help` only print and exit. Otherwise, the exit code is:

    - 0 after a clean shutdown;
    - 2 for an invalid setting, which is reported in one line;
    - 1 for an unusable dependency, with one log line;
    - 1 for any other error, with a logged traceback.

    Args:
        name: The distribution's name, for example `aquifer-storage`. It is also `service.name`.
        prefix: The prefix of the service's variables, for example `AQUIFER_STORAGE_`.
        serve: Builds the service from its settings, and runs it.
        argv: The command-line arguments. None means those of the process.
        workers: Reads the number of workers from the settings. None means a single process.
        listens: False for a task that takes the service's settings, but opens no port.
    """
    arguments = sys.argv[1:] if argv is None else argv
    if arguments:
        sys.exit(_answer(name, prefix, arguments))
    try:
        settings = _program_settings(settings_type, prefix)
        if listens:
            # The server checks this too, but only after the service has migrated or registered.
            check_protection(settings.grpc, prefix)
        keep_freed_memory()
        keep_files_private()
        configure_logging(settings.log, name)
        raise_open_files_limit()
        for problem in suspicious_secrets(settings):
            logger.warning("suspicious_secret", problem=problem)
        worker_count = 1 if workers is None else workers(settings)
        with (
            _process(settings, worker_count) as (process_settings, heartbeat),
            telemetry(process_settings.telemetry, name),
        ):
            _run(serve(process_settings), heartbeat)
    except InvalidConfigurationError as error:
        print(f"{name}: {one_line(error.message)}", file=sys.stderr)  # noqa: T201 - before logging is set up
        sys.exit(EXIT_CONFIGURATION)
    except KeyboardInterrupt:
        sys.exit(_EXIT_INTERRUPTED)
    except (PreconditionError, RemoteStorageUnavailableError) as error:
        logger.critical("service_failed", error=error.message, reason=error.reason.name)
        sys.exit(1)
    except Exception as error:
        log_failure("service_failed", error, name)
        sys.exit(1)
    sys.exit(0)


def own_stop_s(settings: ServiceSettings) -> float:
    """Worst-case shutdown time: draining, plus the final export to an unresponsive collector."""
    grpc = settings.grpc
    return grpc.drain_delay_s + grpc.drain_grace_s + 2 * settings.telemetry.export_timeout_s


def _program_settings[S: ServiceSettings](settings_type: type[S], prefix: str) -> S:
    """Loads the settings, and makes the service listen on its well-known address if possible.

    The well-known address is used only if the service has one, the environment sets no listen
    address, and a trial bind shows that the port is free.
    """
    settings = load_settings(settings_type, prefix)
    address = settings_type.well_known_address
    if address is None or is_in_environment(settings_type, prefix, "grpc", "listen"):
        return settings
    host, _, port = address.rpartition(":")
    try:
        socket.create_server((host, int(port))).close()
    except OSError:  # Another instance on this host has the port.
        return settings
    grpc = settings.grpc.model_copy(update={"listen": address})
    return settings.model_copy(update={"grpc": grpc})


@contextmanager
def _process[S: ServiceSettings](settings: S, workers: int) -> Iterator[tuple[S, Heartbeat | None]]:
    """Forks the workers if there are several, and yields this process's settings and heartbeat.

    Only the workers enter the block. The parent supervises them and then exits here. With one
    worker, nothing is forked and the heartbeat is None.
    """
    if workers == 1:
        yield settings, None
        return
    stop_s = own_stop_s(settings) + _STOP_MARGIN_S
    with shared_address(settings.grpc.listen) as listen:
        heartbeat_or_exit_code = WorkerProcesses(workers, stop_s=stop_s).run()
        if isinstance(heartbeat_or_exit_code, int):
            sys.exit(heartbeat_or_exit_code)
        grpc = settings.grpc.model_copy(update={"listen": listen, "reuse_port": True})
        yield settings.model_copy(update={"grpc": grpc}), heartbeat_or_exit_code


def _run(main: Awaitable[None], heartbeat: Heartbeat | None) -> None:
    """Runs `main` on a new event loop. In a worker, it also sends heartbeats to the parent."""

    async def run() -> None:
        log_unhandled(asyncio.get_running_loop())
        async with AsyncExitStack() as stack:
            if heartbeat is not None:
                loop = SupervisedLoop(
                    "worker heartbeat", heartbeat.beat, interval_s=heartbeat.interval_s
                )
                await stack.enter_async_context(loop)
            await main

    spare_what_was_loaded()
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        runner.run(run())


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """uvloop's factory if it is installed, otherwise None."""
    try:
        uvloop: Any = importlib.import_module("uvloop")
    except ImportError:
        return None
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory


def _answer(name: str, prefix: str, arguments: list[str]) -> int:
    """Prints the version or the usage for command-line arguments, and returns the exit code."""
    if arguments == ["--version"]:
        print(f"{name} {__version__}")  # noqa: T201 - command output
        return 0
    help_text = f"usage: {name} [--help | --version]\n\nSettings come from variables {prefix}*."
    asked_for_help = arguments in (["--help"], ["-h"])
    print(help_text, file=sys.stdout if asked_for_help else sys.stderr)
    return 0 if asked_for_help else EXIT_CONFIGURATION
