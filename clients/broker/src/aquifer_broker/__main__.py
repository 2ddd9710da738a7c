"""`aquifer-broker server.properties [--override key=value ...]`."""

import argparse
import asyncio
import gc
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from aquifer_core.text.arguments import Parser
from aquifer_rpc.process.gc_tuning import collecting_at_intervals, loading

with loading():
    import uvloop
    from aquifer_core import __version__
    from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
    from aquifer_core.errors import InvalidConfigurationError, PreconditionError
    from aquifer_core.text.escaping import one_line
    from aquifer_core.text.redaction import HIDDEN
    from aquifer_rpc.process.allocator import keep_freed_memory
    from aquifer_rpc.process.private_files import keep_files_private
    from aquifer_rpc.process.supervised import SupervisedLoop
    from aquifer_rpc.process.workers import Heartbeat
    from aquifer_rpc.settings import LogFormat, LogLevel, LogSettings, TelemetrySettings
    from aquifer_rpc.telemetry.log_setup import configure_logging, log_failure, log_unhandled
    from aquifer_rpc.telemetry.setup import telemetry

    from aquifer_broker.app import BrokerNode
    from aquifer_broker.config.broker_config import BrokerConfig
    from aquifer_broker.config.exposure import check_exposure
    from aquifer_broker.config.plugins import check_plugins
    from aquifer_broker.config.properties import load_broker_config
    from aquifer_broker.config.read_replica import ONLY_CLUSTER, REPLICA_TOPICS
    from aquifer_broker.config.stateless import WORKERS
    from aquifer_broker.unit.workers import fork_workers

__all__ = ["main"]

_NAME: Final = "aquifer-broker"
_READ_REPLICA_NAME: Final = "aquifer-read-replica"
_EXIT_CONFIGURATION: Final = 2


def main(argv: Sequence[str] | None = None) -> NoReturn:
    """Runs a broker node, or with `--workers` a *unit* of stateless brokers in forked processes.

    It exits with 0 after a clean stop, with 2 and a one-line message for an invalid configuration,
    with 130 on `KeyboardInterrupt`, and with 1 after any other failure.
    """
    parser = _parser()
    arguments, unrecognized = parser.parse_known_args(argv)
    if unrecognized:
        # argparse's own error would quote these words, and one may be an override's secret value.
        shown = (
            word.partition("=")[0] if word.startswith("--") else HIDDEN for word in unrecognized
        )
        parser.error(one_line(f"unrecognized arguments: {' '.join(shown)}"))
    keep_freed_memory()
    error_prefix = _NAME
    try:
        config = load_broker_config(arguments.properties, _overrides(arguments))
        keep_files_private()
        check_plugins(config)
        check_exposure(config)
        log = LogSettings(format=LogFormat(config.log_format), level=LogLevel(config.log_level))
        configure_logging(log, _NAME)
        # A stateless broker has no node id yet by which its telemetry could name it.
        instance_id = None if config.is_stateless else f"broker-{config.node_id}"
        heartbeat = None
        if config.workers > 1:
            # Only the workers return from this call. The parent exits in it.
            config, instance_id, heartbeat = fork_workers(config)
            error_prefix = f"{_NAME}: worker {heartbeat.number}"
            configure_logging(log, _NAME, worker=heartbeat.number)
        settings = TelemetrySettings(
            otlp_endpoint=config.telemetry_endpoint, instance_id=instance_id
        )
        source_cluster = config.read_replica_of
        service_name = _READ_REPLICA_NAME if source_cluster else _NAME
        with (
            telemetry(
                settings,
                service_name,
                {READ_REPLICA_OF: source_cluster} if source_cluster else None,
            ),
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            runner.run(_serve(config, heartbeat))
    except InvalidConfigurationError as error:
        # One write, so that the lines of several workers do not mix.
        print(f"{error_prefix}: {one_line(error.message)}\n", end="", file=sys.stderr)
        sys.exit(_EXIT_CONFIGURATION)
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        log_failure("broker_failed", error, _NAME)
        sys.exit(1)
    sys.exit(0)


def _overrides(arguments: argparse.Namespace) -> list[str]:
    """Returns `key=value` for each `--override`, and then for each flag that sets a property."""
    flag_values = {key: vars(arguments)[key] for key in (READ_REPLICA_OF, REPLICA_TOPICS, WORKERS)}
    flags = (f"{key}={value}" for key, value in flag_values.items() if value is not None)
    return [*arguments.override, *flags]


def _parser() -> argparse.ArgumentParser:
    parser = Parser(prog=_NAME, description="Kafka-protocol broker node with tiered storage.")
    parser.add_argument("properties", type=Path, help="path of server.properties")
    parser.add_argument(
        "--override", action="append", default=[], metavar="KEY=VALUE", help="override a property"
    )
    for flag, key, metavar, text in (
        (
            "--read-replica-of",
            READ_REPLICA_OF,
            "CLUSTER",
            f"serve the tiered topics of the cluster with this id, read-only; or {ONLY_CLUSTER}",
        ),
        ("--topics", REPLICA_TOPICS, "REGEX", "the topics of a read replica; default: all"),
        ("--workers", WORKERS, "N", "run N stateless brokers as one unit, on consecutive ports"),
    ):
        parser.add_argument(flag, dest=key, metavar=metavar, help=text)
    parser.add_argument("--version", action="version", version=f"{_NAME} {__version__}")
    return parser


async def _serve(config: BrokerConfig, heartbeat: Heartbeat | None) -> None:
    """Runs a broker node until it stops.

    `heartbeat` is given if the node is one of several worker processes (a unit). The worker then
    reports through it that it is alive, and whether it is ready.
    """
    log_unhandled(asyncio.get_running_loop())
    if heartbeat is None:
        await _run_until_stopped(BrokerNode(config), is_worker=False)
        return
    node = BrokerNode(config, is_unit_ready=heartbeat.are_all_ready)
    async with SupervisedLoop(
        "worker heartbeat",
        lambda: heartbeat.beat(is_ready=node.is_ready()),
        interval_s=heartbeat.interval_s,
    ):
        await _run_until_stopped(node, is_worker=True)


async def _run_until_stopped(node: BrokerNode, *, is_worker: bool) -> None:
    """Starts `node`, and serves until a signal or the node itself asks for a stop.

    The first SIGTERM or SIGINT starts a graceful stop, and a second skips the grace period. In a
    worker process, SIGINT skips it instead. If the node stopped because of a fault, that is raised.
    """
    main_task = asyncio.current_task()
    assert main_task is not None
    is_signalled = False

    def stop(number: signal.Signals) -> None:
        """Handles SIGTERM or SIGINT: aborts an unfinished start, and asks the node to stop."""
        nonlocal is_signalled
        # A broker that is still starting has no clients to drain.
        if not serving and not is_signalled:
            main_task.cancel()
        # A second signal normally skips the grace period. But a worker may get SIGTERM twice, from
        # its parent and from a service manager, so in a worker only SIGINT skips it.
        skips_grace = (number == signal.SIGINT) if is_worker else is_signalled
        if skips_grace:
            node.skip_grace.set()
        is_signalled = True
        node.stopping.set()

    serving = False
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop, number)
    try:
        async with node:
            serving = True
            # A full garbage collection blocks all requests for tens of milliseconds, so the
            # objects of the start-up are frozen out of later collections.
            gc.collect()
            gc.freeze()
            with collecting_at_intervals():
                await node.stopping.wait()
        if node.database_replaced:
            raise InvalidConfigurationError(node.database_problem)
        if node.superseded:
            raise PreconditionError(
                f"another broker has registered with node.id={node.config.node_id}; each broker needs a unique id"
            )
        if node.failed_scratch is not None:
            raise PreconditionError(
                f"the scratch space in {node.failed_scratch} has failed or is full; give it more room"
                " or lower diskless.cache.bytes, and start the broker again"
            )
    except asyncio.CancelledError:
        if not is_signalled:
            raise
        main_task.uncancel()  # `stop` has cancelled the start, which is a clean exit.


if __name__ == "__main__":
    main()
