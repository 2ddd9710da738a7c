"""The `aquifer-standalone` command: run Aquifer on one machine, or run the demo."""

import argparse
import asyncio
import io
import re
import sys
from dataclasses import fields
from pathlib import Path

from aquifer_core import __version__
from aquifer_core.errors import AquiferError
from aquifer_core.text.arguments import Parser
from aquifer_core.text.escaping import escaped_lines
from aquifer_core.text.redaction import without_url_passwords
from aquifer_rpc.settings import LogLevel, LogSettings
from aquifer_rpc.telemetry.log_setup import configure_logging
from confluent_kafka import KafkaException

from aquifer_standalone.backends import Backends, Database, Store, select_backends
from aquifer_standalone.background import (
    add_broker,
    add_coordinator,
    down,
    start_broker,
    status,
    stop_broker,
    up,
)
from aquifer_standalone.demo.diskless_story import run_diskless_demo
from aquifer_standalone.demo.kafka_story import run_kafka_demo
from aquifer_standalone.demo.story import run_demo
from aquifer_standalone.kafka.installation import NEWEST
from aquifer_standalone.layout import Options
from aquifer_standalone.run import run_until_signal
from aquifer_standalone.stack import MAX_PORT_OFFSET


def main() -> None:
    """Runs the command line; exit code 1 with one line when it fails."""
    arguments = _parser().parse_args()
    configure_logging(LogSettings(level=LogLevel(arguments.log_level)), "aquifer-standalone")
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        code = arguments.run(arguments)
    except (AquiferError, KafkaException, OSError, TimeoutError, ValueError) as error:
        # An error may end with lines of a process's log, so passwords in URLs are removed and the
        # lines are escaped and indented.
        sys.exit(escaped_lines(without_url_passwords(f"aquifer-standalone: {error}"), "  "))
    sys.exit(code)


def _parser() -> argparse.ArgumentParser:
    """Builds the parser. Each command sets `run`, which takes the parsed arguments and returns the exit code."""
    parser = Parser(prog="aquifer-standalone", description=__doc__)
    parser.add_argument(
        "--log-level", default="warning", choices=[level.value for level in LogLevel]
    )
    parser.add_argument("--version", action="version", version=f"%(prog)s {__version__}")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    run = commands.add_parser("run", help="run everything in the foreground")
    _add_stack_options(run)
    run.set_defaults(run=lambda a: asyncio.run(run_until_signal(a.data, _backends(a), _options(a))))

    start = commands.add_parser("up", help="start everything in the background")
    _add_stack_options(start)
    start.set_defaults(run=lambda a: up(a.data, _backends(a), _options(a)))

    for name, action, text in (
        ("down", down, "stop what `up` started"),
        ("status", status, "show running processes and client addresses"),
        ("add-coordinator", add_coordinator, "start one more coordinator in the running cluster"),
    ):
        command = commands.add_parser(name, help=text)
        command.add_argument("--data", type=Path, default=Path("data"), metavar="FOLDER")
        command.set_defaults(run=lambda a, action=action: action(a.data))

    _add_broker_commands(commands)
    _add_demo_commands(commands)
    return parser


def _add_demo_commands(commands: argparse._SubParsersAction[Parser]) -> None:
    """Adds the commands `demo`, `demo-diskless` and `demo-kafka`."""
    demo = commands.add_parser("demo", help="tier a log to object storage and read it back")
    _add_demo_options(demo, "tier", "tier at least this much (default: 256, less for short lines)")
    demo.add_argument(
        "--store",
        choices=[store.value for store in Store if store is not Store.EXISTING],
        default=Store.EMBEDDED.value,
        help="object store to start; all but embedded must be on PATH",
    )
    demo.add_argument(
        "--metadata",
        choices=["postgresql", "topic"],
        default="postgresql",
        help="where segment metadata is kept (default: postgresql)",
    )
    demo.set_defaults(
        run=lambda a: asyncio.run(
            run_demo(
                a.input, a.data, a.megabytes, Store(a.store), metadata_topic=a.metadata == "topic"
            )
        )
    )

    diskless = commands.add_parser(
        "demo-diskless", help="compare tiered, leader-based and coordinated topics in three zones"
    )
    _add_demo_options(
        diskless,
        "produce",
        "produce at least this much per topic (default: 128, less for short lines)",
    )
    diskless.set_defaults(
        run=lambda a: asyncio.run(run_diskless_demo(a.input, a.data, a.megabytes))
    )

    kafka = commands.add_parser(
        "demo-kafka",
        help="run the demo with Apache Kafka and the plugin; needs JDK 25 and Maven 3.10",
    )
    kafka.add_argument("--data", type=Path, metavar="FOLDER", help="keep the data here afterwards")
    kafka.add_argument("--megabytes", type=_count, default=96, help="tier at least this much")
    kafka.add_argument("--version", default=NEWEST, help="release of Apache Kafka")
    kafka.set_defaults(run=lambda a: asyncio.run(run_kafka_demo(a.data, a.megabytes, a.version)))


def _add_demo_options(parser: argparse.ArgumentParser, verb: str, size_help: str) -> None:
    input_help = f"text file to {verb} instead of Python's sources"
    parser.add_argument("--input", type=Path, metavar="FILE", help=input_help)
    parser.add_argument("--data", type=Path, metavar="FOLDER", help="keep the data here afterwards")
    parser.add_argument("--megabytes", type=_count, help=size_help)


def _add_broker_commands(commands: argparse._SubParsersAction[Parser]) -> None:
    add = commands.add_parser("add-broker", help="start one more broker in the running cluster")
    add.add_argument("--data", type=Path, default=Path("data"), metavar="FOLDER")
    add.add_argument("--rack", type=_rack, metavar="NAME", help="its broker.rack")
    add.add_argument("--stateless", action="store_true", help="serve only coordinated topics")
    add.set_defaults(run=lambda a: add_broker(a.data, rack=a.rack, stateless=a.stateless))
    for name, action, text in (
        ("stop-broker", stop_broker, "stop one broker and keep its data; `up` leaves it stopped"),
        ("start-broker", start_broker, "start a stopped broker again"),
    ):
        command = commands.add_parser(name, help=text)
        command.add_argument("number", type=_count, metavar="N", help="as `status` lists it")
        command.add_argument("--data", type=Path, default=Path("data"), metavar="FOLDER")
        command.set_defaults(run=lambda a, action=action: action(a.data, a.number))


def _add_stack_options(parser: argparse.ArgumentParser) -> None:
    """Adds the options that `run` and `up` share. One that is omitted defaults to what the folder used before."""
    parser.add_argument("--data", type=Path, default=Path("data"), metavar="FOLDER")
    parser.add_argument(
        "--brokers",
        type=_count,
        metavar="N",
        help="brokers to run; any others stay stopped (default: the folder's, or 3)",
    )
    parser.add_argument(
        "--coordinators",
        type=_count,
        metavar="N",
        help=(
            "batch coordinators: 0 for no coordinated topics, 2 for a standby, more for a shard "
            "each (default: the folder's, or 1)"
        ),
    )
    parser.add_argument(
        "--stateless",
        action=argparse.BooleanOptionalAction,
        help="run stateless brokers, which serve only coordinated topics (default: the folder's, or no)",
    )
    parser.add_argument(
        "--read-replica",
        type=_count,
        nargs="?",
        const=1,
        metavar="N",
        help="also run a read replica, with 1 or N brokers; 0 for none (default: the folder's, or 0)",
    )
    parser.add_argument(
        "--replica-topics",
        metavar="REGEX",
        help="the topics that it serves (default: the folder's, or all)",
    )
    parser.add_argument(
        "--secure",
        action="store_true",
        default=None,
        help="generate certificates and credentials and require them; the folder then stays secure",
    )
    parser.add_argument(
        "--otlp",
        metavar="URL",
        help=(
            "send traces and metrics to this OTLP endpoint (http://host:port), not to the "
            "console; '' for none (default: the folder's)"
        ),
    )
    parser.add_argument(
        "--console",
        action=argparse.BooleanOptionalAction,
        help="start the console, and collect traces for it (default: the folder's, or yes)",
    )
    parser.add_argument(
        "--port-offset",
        type=_port_offset,
        metavar="N",
        help="add N to every port, such as 10000 for a second cluster (default: the folder's, or 0)",
    )
    parser.add_argument(
        "--store",
        choices=[store.value for store in Store],
        help=(
            "minio and the emulators must be on PATH; existing is set by AQUIFER_STORAGE_* "
            "(default: the folder's, or embedded)"
        ),
    )
    parser.add_argument(
        "--database",
        choices=[database.value for database in Database],
        help="existing is set by AQUIFER_METADATA_DATABASE__DSN (default: the folder's, or embedded)",
    )


def _options(arguments: argparse.Namespace) -> Options:
    return Options(**{field.name: getattr(arguments, field.name) for field in fields(Options)})


def _backends(arguments: argparse.Namespace) -> Backends:
    return select_backends(arguments.data, arguments.store, arguments.database)


def _count(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"expected a whole number of 0 or more, got {text!r}")
    return int(text)


def _port_offset(text: str) -> int:
    if (offset := _count(text)) > MAX_PORT_OFFSET:
        raise argparse.ArgumentTypeError(f"expected at most {MAX_PORT_OFFSET}, got {text}")
    return offset


def _rack(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9._/-]{1,100}", text):
        raise argparse.ArgumentTypeError(
            f"expected up to 100 letters, digits and . _ / -, such as eu-west-1a, got {text!r}"
        )
    return text
