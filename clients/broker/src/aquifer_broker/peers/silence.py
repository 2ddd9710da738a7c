"""Tells a machine that cannot be reached from a process that has stopped."""

import asyncio
import errno
import socket


def is_silence(error: BaseException) -> bool:
    """Whether an error means that nothing came back, not even the refusal or the end of a connection."""
    has_no_route = getattr(error, "errno", None) in (errno.EHOSTUNREACH, errno.ENETUNREACH)
    if has_no_route or isinstance(error, TimeoutError | socket.gaierror):
        return True
    return error.__cause__ is not None and is_silence(error.__cause__)


async def leads_nowhere(host: str, port: int, wait_s: float) -> bool:
    """Whether a host name is unknown, or an attempt to connect gets no answer within `wait_s`.

    Both an accepted and a refused connection count as an answer. A process that is merely busy
    therefore still answers, because its kernel or a proxy does so for it.
    """
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(wait_s) as limit:
            _, writer = await asyncio.open_connection(host, port)
    except (OSError, UnicodeError) as error:
        # A timeout that is noticed more than an eighth of `wait_s` late does not count, because
        # this process may have been stalled itself.
        deadline_s = limit.when() or 0
        return is_silence(error) and loop.time() - deadline_s < wait_s / 8
    writer.close()
    return False
