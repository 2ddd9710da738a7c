"""Prints errors. Every command line loads this module, so it imports little."""

import sys

from aquifer_core.text.escaping import one_line


def print_error(text: str) -> None:
    """Writes one line to standard error."""
    print(f"aquifer: {one_line(text)}", file=sys.stderr)
