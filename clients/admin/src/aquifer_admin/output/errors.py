"""Failures of the command itself, as opposed to those of a service."""


class UsageError(Exception):
    """The arguments are invalid. The command exits with 2."""


class OutputError(Exception):
    """The output cannot be written."""
