"""Tells a machine that cannot be reached from a process that has stopped."""

import errno
import socket


def is_silence(error: BaseException) -> bool:
    """Whether an error means that nothing came back, not even the refusal or the end of a connection."""
    has_no_route = getattr(error, "errno", None) in (errno.EHOSTUNREACH, errno.ENETUNREACH)
    if has_no_route or isinstance(error, TimeoutError | socket.gaierror):
        return True
    return error.__cause__ is not None and is_silence(error.__cause__)
