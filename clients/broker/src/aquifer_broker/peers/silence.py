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
    """Whether a name is unknown or its address silent.

    A proxy, or the kernel of a busy process, accepts or refuses the connection.
    """
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(wait_s) as limit:
            _, writer = await asyncio.open_connection(host, port)
    except (OSError, UnicodeError) as error:
        # A time-out that is noticed late may be due to this process.
        return is_silence(error) and loop.time() - (limit.when() or 0) < wait_s / 8
    writer.close()
    return False
