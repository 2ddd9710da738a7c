"""The `aquifer` command: exit code 0 for success, 1 for failure, 2 for wrong usage."""

import os
import sys

import typer
from aquifer_core.errors import AquiferError

from aquifer_admin.catalog import COMMANDS, build_app, needed_by
from aquifer_admin.interrupts import INTERRUPTED
from aquifer_admin.output.errors import OutputError, UsageError
from aquifer_admin.terminal.errors import print_error


def __getattr__(name: str) -> typer.Typer:
    """`app` is the application with all its commands."""
    if name == "app":
        return build_app(tuple(COMMANDS))
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def main(arguments: list[str] | None = None) -> int:
    """Runs one command line and returns its exit code. A failure is one line on standard error."""
    try:
        given = sys.argv[1:] if arguments is None else arguments
        _check_text(given)
        app = build_app(needed_by(given))
        code = app(arguments, prog_name="aquifer", standalone_mode=False)
    except (typer.TyperException, UsageError) as error:
        return _refuse(typer.BadParameter(str(error)) if isinstance(error, UsageError) else error)
    except typer.Abort:
        return _fail("cancelled; nothing was changed")
    except AquiferError as error:
        return _fail(f"{error.message} ({error.reason.value})")
    except KeyboardInterrupt:
        _fail("interrupted")
        return INTERRUPTED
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
    for argument in arguments:
        if not argument.isascii() and argument != argument.encode(errors="ignore").decode():
            raise typer.BadParameter(f"{argument!a} is not valid UTF-8")


def _refuse(error: typer.TyperException) -> int:
    """Prints an error of the argument parser, with a hint for wrong usage, and returns its exit code."""
    text = error.format_message()
    # An error without text means that no command was given and help was shown.
    if text:
        hint = " (`--help` shows the usage)" if error.exit_code == 2 else ""
        _fail(f"{text}{hint}")
    return error.exit_code


def _fail(text: str) -> int:
    print_error(text)
    return 1
