"""Reads a new password from a file, standard input or a prompt.

No error quotes the password. None quotes the file's name either, because the user may have given
the password in its place.
"""

import getpass
import sys
from typing import Final

import typer
from aquifer_core.config.text import decode_edited_text

from aquifer_admin.output.errors import UsageError
from aquifer_admin.terminal.prompts import interruptible, is_interactive

_MAX_BYTES: Final = 4096


def read_password(file: str | None) -> str:
    """Reads a password from a file, or from standard input if `file` is None or `-`.

    If standard input is a terminal, it prompts for the password twice.

    Raises:
        UsageError: The password is unreadable, or is not one line of printable text.
    """
    from_input = file in (None, "-")
    source = "standard input" if from_input else "--password-file"
    try:
        with interruptible():
            if from_input and is_interactive():
                source = "the prompt"
                return _prompted()
            # File descriptor 0 is standard input, which must stay open.
            with open(0 if from_input else str(file), "rb", closefd=not from_input) as opened:
                data = opened.read(_MAX_BYTES + 1)
        if len(data) > _MAX_BYTES:
            raise ValueError(f"it has more than {_MAX_BYTES} bytes; give only the password")
        lines = decode_edited_text(data).split("\n")
        non_blank_lines = [line for line in lines if line.strip()]
        if len(non_blank_lines) > 1:
            raise ValueError("there are several lines; give only the password")
        return _checked(non_blank_lines[0] if non_blank_lines else "")
    except OSError as error:
        raise UsageError(f"{source}: {error.strerror}") from None
    except UnicodeError:
        raise UsageError(f"{source}: the password is not valid UTF-8; convert it") from None
    except ValueError as error:
        raise UsageError(f"{source}: {error}") from None


def _prompted() -> str:
    try:
        password = _checked(getpass.getpass("New password: ", sys.stderr))
        if getpass.getpass("Repeat it: ", sys.stderr) != password:
            raise ValueError("the passwords differ; nothing was changed")
    except EOFError:
        raise typer.Abort from None
    return password


def _checked(password: str) -> str:
    """Refuses stray characters, which would become part of the password and show only in failed logins."""
    if not password:
        raise ValueError("the password is empty; type it, pipe it, or give --password-file")
    if password != password.strip():
        raise ValueError("the password starts or ends with white space; remove that")
    if not password.isprintable():
        raise ValueError("the password has an unprintable character; remove that")
    return password
