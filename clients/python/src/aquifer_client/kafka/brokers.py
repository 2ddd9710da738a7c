"""The address of a broker, and the errors of reaching one. Unlike `wire`, this module is quick to import."""

from typing import Final

from aquifer_core.errors import ErrorReason, InvalidRequestError, UnavailableError

type Address = tuple[str, int]

CLIENT_ID: Final = "aquifer"


class UnreachableError(UnavailableError):
    """Nothing answers at the address."""

    default_reason = ErrorReason.PEER_UNAVAILABLE


class UnsupportedError(InvalidRequestError):
    """The broker's release lacks the request."""


def address_text(address: Address) -> str:
    """Formats `host:port`, with an IPv6 address in brackets."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
