"""Finds the store location that an operator means, such as `s3://BUCKET/PREFIX`.

Storage services compare locations exactly, so what the operator has `typed` must be matched to
their spelling.
"""

import re
from collections.abc import Mapping
from typing import Final

from aquifer_core.errors import ErrorReason, InvalidRequestError, PreconditionError
from aquifer_core.text.escaping import shell_arguments
from aquifer_core.text.redaction import quotable

_SCHEMES: Final = {"s3a": "s3", "s3n": "s3", "gcs": "gs", "azure": "az"}
_LOCATION: Final = re.compile(r"(?:s3|gs|az)://[^/\s@]+/.*|file:///.*", re.DOTALL)


def choose_location(typed: str, served: Mapping[str, str], bound: str | None) -> str:
    """Returns the location of the storage service's store that `typed` matches.

    If no service answered, returns `typed` as a storage service would spell it.

    Args:
        served: The locations of the storage services that answered, by address.
        bound: The location that the metadata service has recorded as the cluster's store, if any.

    Raises:
        PreconditionError: `typed` matches none of the services' locations or several, or no service
            answered and it differs from `bound` only in spelling.
        InvalidRequestError: `typed` is not a location.
    """
    if typed in served.values():
        return typed
    if served:
        matching = {location for location in served.values() if _matches_loosely(typed, location)}
        if len(matching) == 1:
            return matching.pop()
        listing = ", ".join(f"{address} has {location}" for address, location in served.items())
        raise _refusal(
            f"no storage service that answers has exactly {quotable(typed)}: {listing}. Give one "
            "of these, or add --force to adopt the store of a service that is stopped; those on "
            "other stores then stop copying and deleting"
        )
    location = complete_location(typed)
    differs_only_in_spelling = bound and bound != location and _matches_loosely(location, bound)
    if bound and differs_only_in_spelling and _LOCATION.fullmatch(bound):
        # `s3://bucket/logs` may be a typo for `s3://bucket/logs/`. It may also be another store,
        # because a key prefix need not end with a slash.
        raise _refusal(
            f"no storage service answers to tell {location} from {bound}, which metadata has."
            f" Run `aquifer store adopt {shell_arguments(bound)}`, or add --force if the key prefix has changed"
        )
    return location


def complete_location(typed: str) -> str:
    """Returns `typed` with the canonical scheme and a slash after the bucket, as services spell it.

    Raises:
        InvalidRequestError: `typed` is not a location.
    """
    scheme, path = _split(typed)
    location = f"{scheme}://{path}" if "/" in path else f"{scheme}://{path.strip()}/"
    if not path or not _LOCATION.fullmatch(location):
        raise InvalidRequestError(
            f"{quotable(typed)!r} is not a store's location; give s3://BUCKET/PREFIX, gs://BUCKET/PREFIX,"
            " az://CONTAINER/PREFIX or file://ROOT/PREFIX, as the storage service printed it"
        )
    return location


def _matches_loosely(typed: str, location: str) -> bool:
    """Compares locations, ignoring a missing scheme, the bucket's case and extra slashes."""
    (scheme, path), (actual_scheme, actual_path) = _split(typed.strip()), _split(location)
    return scheme in ("", actual_scheme) and _names(path) == _names(actual_path)


def _split(text: str) -> tuple[str, str]:
    scheme, separator, path = text.lstrip().partition("://")
    return (_SCHEMES.get(scheme.lower(), scheme.lower()), path) if separator else ("", scheme)


def _names(path: str) -> list[str]:
    bucket, *folders = path.split("/")
    return [bucket.lower(), *filter(None, folders)]


def _refusal(text: str) -> PreconditionError:
    return PreconditionError(f"nothing changed: {text}", reason=ErrorReason.STORE_MISMATCH)
