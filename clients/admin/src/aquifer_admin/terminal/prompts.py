"""Questions on the terminal. They go to standard error, so that standard output has only the result."""

import asyncio
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Annotated

import typer
from aquifer_core.text.escaping import escaped
from rich.console import RenderableType

from aquifer_admin.terminal.errors import print_error
from aquifer_admin.terminal.render import print_aside, sentences

YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")]


def is_interactive() -> bool:
    """Whether standard input is a terminal."""
    return sys.stdin is not None and sys.stdin.isatty()


def confirm(question: str, subject: RenderableType | None = None) -> None:
    """Shows `subject`, if given, and asks a yes-or-no question. Returns if the answer is yes.

    Raises:
        Abort: The answer is no.
        BadParameter: There is no terminal.
    """
    if not is_interactive():
        raise typer.BadParameter("cannot prompt for confirmation; pass --yes")
    if subject is not None:
        print_aside(subject)
    with interruptible():
        typer.confirm(escaped(question), abort=True, err=True)


def confirm_loss(text: str | None, *, yes: bool) -> None:
    """Asks before a change that deletes records. A script without a terminal gets a warning instead, and goes on.

    Args:
        text: Says what is deleted; None if nothing is.

    Raises:
        Abort: the answer is no.
    """
    if text is None or yes:
        return
    if is_interactive():
        confirm("Continue?", sentences([text]))
    else:
        print_error(f"warning: {text}")


@contextmanager
def cancelling_on_signals() -> Iterator[None]:
    """Makes SIGTERM and SIGHUP cancel the running task, so that it can undo what it has begun."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            # A signal that is ignored, as SIGHUP is under `nohup`, stays ignored.
            if signal.getsignal(number) is signal.SIG_DFL:
                with suppress(ValueError):  # not the main thread
                    signal.signal(number, lambda *_: loop.call_soon_threadsafe(task.cancel))
                    stack.callback(signal.signal, number, signal.SIG_DFL)
        yield


@contextmanager
def interruptible() -> Iterator[None]:
    """Lets SIGINT raise `KeyboardInterrupt` at once within the block.

    The event loop's handler would defer the interrupt until a blocking read has ended.
    """
    with ExitStack() as stack:
        with suppress(ValueError):  # not the main thread
            before = signal.signal(signal.SIGINT, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGINT, before)
        yield
