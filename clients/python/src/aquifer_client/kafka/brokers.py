"""The address of a broker, and the errors of reaching one. Unlike `wire`, this module is quick to import."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from aquifer_core.errors import ErrorReason, InvalidRequestError, UnavailableError

type Address = tuple[str, int]

type Untyped = Any
"""A field of a request, or a response. A request is chosen by its name, so mypy cannot know kio's class for it."""

type Ask = Callable[..., Awaitable[Untyped]]
"""Sends a request, given as kio's name and fields, to a broker that is already chosen."""

CLIENT_ID: Final = "aquifer"


class UnreachableError(UnavailableError):
    """Nothing answers at the address."""

    default_reason = ErrorReason.PEER_UNAVAILABLE


class UnreadableError(UnavailableError):
    """The broker's response cannot be parsed."""

    default_reason = ErrorReason.PEER_UNAVAILABLE


class UnsupportedError(InvalidRequestError):
    """The broker's release lacks the request."""


def address_text(address: Address) -> str:
    """Formats `host:port`, with an IPv6 address in brackets."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
