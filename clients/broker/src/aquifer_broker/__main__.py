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
    """Runs a broker node, or a unit of them; exit code 0 after a clean stop, 2 with one line for an invalid
    configuration, 1 otherwise.
    """
    parser = _parser()
    arguments, others = parser.parse_known_args(argv)
    if others:
        # argparse would quote them, and one may be the value of an override.
        shown = (word.partition("=")[0] if word.startswith("--") else HIDDEN for word in others)
        parser.error(one_line(f"unrecognized arguments: {' '.join(shown)}"))
    keep_freed_memory()
    speaker = _NAME
    try:
        given = {key: vars(arguments)[key] for key in (READ_REPLICA_OF, REPLICA_TOPICS, WORKERS)}
        flags = (f"{key}={value}" for key, value in given.items() if value is not None)
        config = load_broker_config(arguments.properties, [*arguments.override, *flags])
        keep_files_private()
        check_plugins(config)
        check_exposure(config)
        log = LogSettings(format=LogFormat(config.log_format), level=LogLevel(config.log_level))
        configure_logging(log, _NAME)
        instance_id, heartbeat = None if config.is_stateless else f"broker-{config.node_id}", None
        if config.workers > 1:
            config, instance_id, heartbeat = fork_workers(config)
            speaker = f"{_NAME}: worker {heartbeat.number}"
            configure_logging(log, _NAME, worker=heartbeat.number)
        settings = TelemetrySettings(
            otlp_endpoint=config.telemetry_endpoint, instance_id=instance_id
        )
        source = config.read_replica_of
        service_name = _READ_REPLICA_NAME if source else _NAME
        with (
            telemetry(settings, service_name, {READ_REPLICA_OF: source} if source else None),
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            runner.run(_serve(config, heartbeat))
    except InvalidConfigurationError as error:
        # One write, so that the lines of several workers do not mix.
        print(f"{speaker}: {one_line(error.message)}\n", end="", file=sys.stderr)
        sys.exit(_EXIT_CONFIGURATION)
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        log_failure("broker_failed", error, _NAME)
        sys.exit(1)
    sys.exit(0)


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
    starting = asyncio.current_task()
    assert starting is not None
    asked = False

    def stop(number: signal.Signals) -> None:
        nonlocal asked
        # A broker that still waits for its view has nothing to drain.
        if not serving and not asked:
            starting.cancel()
        # A service manager may send SIGTERM to every process, so a worker gets that twice.
        is_second = number == signal.SIGINT if is_worker else asked
        if is_second:
            node.skip_grace.set()
        asked = True
        node.stopping.set()

    serving = False
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop, number)
    try:
        async with node:
            serving = True
            # A full garbage collection blocks all requests for tens of milliseconds.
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
        if not asked:
            raise
        starting.uncancel()


if __name__ == "__main__":
    main()
