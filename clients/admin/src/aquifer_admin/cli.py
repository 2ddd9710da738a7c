"""The `aquifer` command: exit code 0 for success, 1 for failure, 2 for wrong usage."""

import os
import sys
from typing import Annotated

import typer
from aquifer_core import __version__
from aquifer_core.errors import AquiferError

from aquifer_admin import serve_console as console
from aquifer_admin.commands import (
    access,
    brokers,
    consume,
    cost,
    groups,
    keys,
    metadata,
    partitions,
    produce,
    rebalance,
    scrub,
    segments,
    status,
    store,
    topics,
    transactions,
    wal,
    why,
)
from aquifer_admin.output.errors import UsageError
from aquifer_admin.terminal.render import OutputError, print_error

app = typer.Typer(
    name="aquifer",
    help="Manage Aquifer topics, remote segments and partitions, and check service health.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    add_completion=True,
)
app.add_typer(topics.app, name="topics")
app.add_typer(segments.app, name="segments")
app.add_typer(partitions.app, name="partitions")
app.add_typer(groups.app, name="groups")
app.add_typer(transactions.app, name="transactions")
app.add_typer(brokers.app, name="brokers")
app.add_typer(store.app, name="store")
app.add_typer(access.app, name="access")
app.add_typer(keys.app, name="keys")
app.add_typer(metadata.app, name="metadata")
status.add_to(app)
produce.add_to(app)
consume.add_to(app)
rebalance.add_to(app)
console.add_to(app)
scrub.add_to(app)
why.add_to(app)
cost.add_to(app)
wal.add_to(app)


def _print_version(wanted: bool) -> None:
    if wanted:
        print(f"aquifer {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    _version: Annotated[
        bool,
        typer.Option(
            "--version", is_eager=True, callback=_print_version, help="Print the version."
        ),
    ] = False,
) -> None:
    """Manage Aquifer topics, remote segments and partitions, and check service health."""


def main(arguments: list[str] | None = None) -> int:
    """Run one command line; report any failure as one line on standard error."""
    try:
        _check_text(sys.argv[1:] if arguments is None else arguments)
        code = app(arguments, prog_name="aquifer", standalone_mode=False)
    except typer.TyperException as error:
        return _refuse(error)
    except UsageError as error:
        return _refuse(typer.BadParameter(str(error)))
    except typer.Abort:
        return _fail("cancelled; nothing was changed")
    except AquiferError as error:
        return _fail(f"{error.message} ({error.reason.value})")
    except KeyboardInterrupt:
        _fail("interrupted")
        return 130
    except OutputError as error:
        _discard_output()
        return _fail(str(error))
    return int(code or 0)


def _discard_output() -> None:
    """Prevents Python from retrying the failed write at exit and printing a warning."""
    with open(os.devnull, "w") as nowhere:
        os.dup2(nowhere.fileno(), sys.stdout.fileno())


def _check_text(arguments: list[str]) -> None:
    """Rejects undecodable arguments, which no request could carry."""
    for each in arguments:
        if not each.isascii() and each != each.encode(errors="ignore").decode():
            raise typer.BadParameter(f"{each!a} is not valid UTF-8")


def _refuse(error: typer.TyperException) -> int:
    text = error.format_message()
    # An error without text means that no command was given and help was shown.
    if text:
        hint = " (`--help` shows the usage)" if error.exit_code == 2 else ""
        _fail(f"{text}{hint}")
    return error.exit_code


def _fail(text: str) -> int:
    print_error(text)
    return 1
