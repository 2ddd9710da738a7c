"""Options, output format and exit codes shared by all commands."""

import asyncio
import functools
import inspect
import os
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Concatenate

import typer
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.text.redaction import quotable
from aquifer_rpc.settings import TlsClientSettings

from aquifer_admin.cluster.lookup import serves_only_apache_kafka
from aquifer_admin.services.blocking import waking_on_signals
from aquifer_admin.services.connection import ConnectionOptions, KafkaOptions, Session
from aquifer_admin.services.peer import Role
from aquifer_admin.terminal import kafka_options
from aquifer_admin.terminal.help import PlainCommand
from aquifer_admin.terminal.render import Report, emit, with_notices
from aquifer_admin.terminal.units import seconds
from aquifer_admin.trash.contents import hint_for

TopicIdOption = Annotated[
    str | None,
    typer.Option("--topic-id", metavar="ID", help="Selects the topic when several have its name."),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]

_PANEL = "Connection"
_ADDRESS = re.compile(r"\[?[\w.:-]+\]?:\d{1,5}")
_DEFAULTS = {
    Role.METADATA: "127.0.0.1:7200",
    Role.MANAGER: "127.0.0.1:7300",
    Role.STORAGE: "127.0.0.1:7100",
}


def _addresses(role: Role) -> Any:
    """Returns the annotated type of the option that takes a service's addresses."""
    return Annotated[
        str,
        typer.Option(
            role.option,
            envvar=role.variable,
            metavar="HOST:PORT[,...]",
            help=f"Addresses of the {role.value} service.",
            rich_help_panel=_PANEL,
        ),
    ]


def _existing(path: Path | None) -> Path | None:
    """Checks that a file exists. Typer's own check would quote a token or key that was given in place of its file."""
    if path is not None and not os.path.exists(path):
        raise typer.BadParameter(f"File {quotable(str(path))!r} does not exist.")
    return path


def _file(name: str, variable: str, text: str) -> Any:
    """Returns the annotated type of a connection option that names an existing file."""
    return Annotated[
        Path | None,
        typer.Option(
            name,
            envvar=variable,
            callback=_existing,
            dir_okay=False,
            help=text,
            rich_help_panel=_PANEL,
        ),
    ]


_SHARED: dict[str, tuple[Any, Any]] = {
    "as_json": (JsonOption, False),
    **{role.value: (_addresses(role), default) for role, default in _DEFAULTS.items()},
    "timeout_s": (
        Annotated[
            float,
            typer.Option(
                "--timeout",
                envvar="AQUIFER_ADMIN_TIMEOUT",
                parser=seconds,
                metavar="DURATION",
                help="Deadline of each call, such as 30s or 2m; a number is seconds.",
                rich_help_panel=_PANEL,
            ),
        ],
        10.0,
    ),
    "tls_ca": (
        _file("--tls-ca", "AQUIFER_ADMIN_TLS_CA", "CA certificates to trust; enables TLS."),
        None,
    ),
    "tls_certificate": (
        _file("--tls-certificate", "AQUIFER_ADMIN_TLS_CERTIFICATE", "Certificate for mTLS."),
        None,
    ),
    "tls_key": (_file("--tls-key", "AQUIFER_ADMIN_TLS_KEY", "Private key for mTLS."), None),
    "tls_server_name": (
        Annotated[
            str | None,
            typer.Option(
                "--tls-server-name",
                envvar="AQUIFER_ADMIN_TLS_SERVER_NAME",
                metavar="NAME",
                help="Name to expect in the services' certificates, in place of their hosts.",
                rich_help_panel=_PANEL,
            ),
        ],
        None,
    ),
    "token_file": (
        _file("--token-file", "AQUIFER_ADMIN_TOKEN_FILE", "File with a bearer token; needs TLS."),
        None,
    ),
}
_KAFKA: dict[str, tuple[Any, Any]] = {
    "bootstrap": (kafka_options.ApacheBootstrapOption, None),
    "command_config": (kafka_options.ConfigOption, None),
    "properties": (kafka_options.PropertyOption, None),
}
_CONSENTS = ("yes", "write", "apply")
_NODES_ONLY = "applies only to broker nodes, and this deployment has none"


class StrictCommand(PlainCommand):
    """Refuses an option that is given twice with different values, unless it takes a list.

    Typer would keep the last one.
    """

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Checks for repeated options with a trial parse, and then parses as usual."""
        single_valued = {
            option.name: option for option in self.get_params(ctx) if not option.multiple
        }
        parser = self.make_parser(ctx)
        # The trial parser collects every value of an option, instead of only the last.
        for option in (*parser._long_opt.values(), *parser._short_opt.values()):
            option.action = option.action.replace("store", "append")
        given, _, _ = parser.parse_args(list(args))
        for name, values in given.items():
            if isinstance(values, list) and name in single_valued and len(set(values)) > 1:
                flags = " or ".join(
                    [*single_valued[name].opts, *single_valued[name].secondary_opts]
                )
                raise typer.BadParameter(f"{flags} is given twice, and takes one value")
        return super().parse_args(ctx, args)


def command[**P](
    app: typer.Typer,
    name: str,
    *,
    asks_kafka: bool = False,
    talks_kafka: bool = False,
    nodes_only: bool = False,
    kafka_tool: str | None = None,
    on_read_replica: bool = False,
    hidden: bool = False,
) -> Callable[
    [Callable[Concatenate[Session, P], Awaitable[Report]]],
    Callable[Concatenate[Session, P], Awaitable[Report]],
]:
    """Returns a decorator that registers a coroutine function as a command of `app`.

    The function's first parameter is the session, and the others are the command's own arguments.
    The command also gets the shared options, prints the function's report, and exits with its code.

    Args:
        asks_kafka: Adds `--bootstrap` and the other `KafkaOptions`, for a command that uses them
            only to query Apache Kafka.
        talks_kafka: Adds the same options, for a command that sends Kafka requests to either broker
            nodes or Apache Kafka. Only the help of `--bootstrap` differs.
        nodes_only: The command applies only to broker nodes. If the deployment has only Apache
            Kafka, a notice says why the report is empty.
        kafka_tool: The Apache Kafka tool that does the same job. If the command fails in a
            deployment with only Apache Kafka, the error points to this tool.
        on_read_replica: The command may use a read replica's metadata. Kafka requests may always go
            to a read replica.
        hidden: The help of the command's group does not list it.
    """
    shared_options = _SHARED | (_KAFKA if asks_kafka or talks_kafka else {})
    if talks_kafka:
        shared_options["bootstrap"] = (kafka_options.BootstrapOption, None)

    def register(
        function: Callable[Concatenate[Session, P], Awaitable[Report]],
    ) -> Callable[Concatenate[Session, P], Awaitable[Report]]:
        """Adds `function` to `app` behind a synchronous wrapper, and returns it unchanged."""
        # The first parameter is the session, which is not part of the command line.
        own_parameters = list(inspect.signature(function).parameters.values())[1:]

        def run(**arguments: Any) -> None:
            """Runs the command in a new session, prints its report, and exits with its code."""
            shared = {key: arguments.pop(key) for key in shared_options}
            options = _connection_options(shared)
            _check_choice(arguments)

            async def answer() -> Report:
                with waking_on_signals():
                    async with Session(options) as session:
                        session.refuses_read_replica = not on_read_replica
                        work = function(session, **arguments)  # type: ignore[call-arg]
                        return await _explained(session, work, kafka_tool, nodes_only=nodes_only)

            report = asyncio.run(answer())
            emit(report, as_json=shared["as_json"])
            raise typer.Exit(report.exit_code)

        # Typer builds the command line from the signature, so `run` declares both sets of options.
        functools.update_wrapper(run, function)
        parameters = [*own_parameters, *_parameters(shared_options)]
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        app.command(name, hidden=hidden, cls=StrictCommand)(run)
        return function

    return register


def _check_choice(arguments: Mapping[str, Any]) -> None:
    """Refuses an empty topic or topic id in a command that changes something.

    Such a command has a `--yes`, `--write` or `--apply` option (`_CONSENTS`). An empty value often
    comes from an unset variable in a script, and would select all topics or the wrong one.
    """
    if arguments.keys().isdisjoint(_CONSENTS):
        return
    for key, what in (("topic", "topic"), ("topic_id", "topic id")):
        if arguments.get(key) == "":
            raise typer.BadParameter(f"the {what} is empty; name one, or leave it out")


async def _explained(
    session: Session, work: Awaitable[Report], tool: str | None, *, nodes_only: bool
) -> Report:
    """Awaits a command's `work`, and adds an explanation to a confusing failure or result.

    A missing topic gets a hint if it is in the trash. In a deployment with only Apache Kafka, a
    failure is replaced by a pointer to Kafka's `tool`, and a `nodes_only` command gets a notice.
    The kind of deployment is checked only after the work has run. That is safe, because the work
    finds nothing to change without broker nodes.
    """
    text = f"{_NODES_ONLY}; for Apache Kafka, use {tool}" if tool else _NODES_ONLY

    async def does_not_apply() -> bool:
        with suppress(AquiferError):
            return await serves_only_apache_kafka(session.metadata)
        return False

    try:
        report = await work
    except (InvalidRequestError, PreconditionError, RemoteResourceNotFoundError) as error:
        if tool and await does_not_apply():
            raise InvalidRequestError(f"this command {text}") from error
        if hint := await _trash_hint(session, error):
            raise type(error)(hint, reason=error.reason, metadata=error.metadata) from error
        raise
    if tool and report.exit_code and await does_not_apply():
        raise InvalidRequestError(f"this command {text}")
    if nodes_only and await does_not_apply():
        return with_notices(report, [f"This command {text}."])
    return report


async def _trash_hint(session: Session, error: AquiferError) -> str | None:
    """Adds to the error about a missing topic that it was deleted, and how to restore it."""
    if error.reason is ErrorReason.TOPIC_NOT_FOUND and (name := error.metadata.get("topic")):
        with suppress(AquiferError):
            return await hint_for(session, name)
    return None


def _parameters(options: dict[str, tuple[Any, Any]]) -> list[inspect.Parameter]:
    return [
        inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, annotation=annotation, default=default
        )
        for name, (annotation, default) in options.items()
    ]


def _connection_options(given: dict[str, Any]) -> ConnectionOptions:
    """Validates the values of the shared options, and returns them as `ConnectionOptions`."""
    certificate, key = given["tls_certificate"], given["tls_key"]
    if (certificate is None) is not (key is None):
        raise typer.BadParameter("--tls-certificate and --tls-key must be used together")
    files = {"ca_file": given["tls_ca"], "certificate_file": certificate, "key_file": key}
    uses_tls = any(files.values())
    if given["token_file"] and not uses_tls:
        raise typer.BadParameter("--token-file needs --tls-ca: a token is never sent in plaintext")
    server_name = given["tls_server_name"] or None
    if server_name and not uses_tls:
        raise typer.BadParameter("--tls-server-name needs --tls-ca")
    return ConnectionOptions(
        **{role.value: _parse_addresses(role, given[role.value]) for role in _DEFAULTS},
        timeout_s=given["timeout_s"],
        tls=TlsClientSettings(**files, server_name=server_name) if uses_tls else None,
        token_file=given["token_file"],
        kafka=KafkaOptions(**{key: given.get(key) or None for key in _KAFKA}),
    )


def _parse_addresses(role: Role, text: str) -> tuple[str, ...]:
    parts = tuple(part.strip() for part in text.split(",") if part.strip())
    for part in parts or ("",):  # An empty list fails as an invalid address.
        if _ADDRESS.fullmatch(part) is None:
            raise typer.BadParameter(
                f"invalid address {quotable(part)!r}; {role.option} takes a comma-separated list of host:port"
            )
    return parts
