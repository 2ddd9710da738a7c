"""Errors of the clients of the metadata service."""

from aquifer_core.errors import UnavailableError


class GroupStatesUnsupportedError(UnavailableError):
    """The metadata service is too old to store groups."""
