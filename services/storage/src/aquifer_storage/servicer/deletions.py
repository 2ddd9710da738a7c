"""Reports the objects that a deletion has left."""

from collections.abc import Mapping
from typing import Final, TypeVar

from aquifer_core.errors import AquiferError

_N = TypeVar("_N")

_MAX_CAUSE_LENGTH: Final = 400


def causes(failed: Mapping[_N, AquiferError], *, is_partial_allowed: bool) -> dict[_N, str]:
    """The cause for each object. A caller that takes any response for success gets the first error instead."""
    if failed and not is_partial_allowed:
        raise next(iter(failed.values()))
    return {name: error.message[:_MAX_CAUSE_LENGTH] for name, error in failed.items()}
