"""Reports the objects that a deletion has left."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.errors import AquiferError

_MAX_CAUSE_LENGTH: Final = 400


def causes[N](failed: Mapping[N, AquiferError], *, is_partial_allowed: bool) -> dict[N, str]:
    """Returns a shortened error message for each object that was not deleted.

    If the client has not allowed a partial result, it raises the first error instead. That client
    would take any response for a complete success.
    """
    if failed and not is_partial_allowed:
        raise next(iter(failed.values()))
    return {name: error.message[:_MAX_CAUSE_LENGTH] for name, error in failed.items()}
