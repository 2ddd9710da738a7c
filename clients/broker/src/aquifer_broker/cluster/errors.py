"""Errors of the clients of the metadata service."""

from collections.abc import Iterator
from contextlib import contextmanager

from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_rpc.errors import is_unimplemented


class GroupStatesUnsupportedError(UnavailableError):
    """The metadata service is too old to store groups."""


@contextmanager
def if_unimplemented(instead: AquiferError | None = None) -> Iterator[None]:
    """Suppresses the error of a service that is too old to know a call, or raises another instead."""
    try:
        yield
    except AquiferError as error:
        if not is_unimplemented(error):
            raise
        if instead is not None:
            raise instead from error
