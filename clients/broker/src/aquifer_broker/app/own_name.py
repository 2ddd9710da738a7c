"""Reports an advertised name that does not resolve, which only the broker's callers would otherwise notice."""

import asyncio
import socket
import time
from typing import Final

import structlog
from aquifer_rpc.process.supervised import SupervisedLoop

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 60.0
_LOOKUP_TIMEOUT_S: Final = 30.0


def own_name_check(listener: str, host: str, *, interval_s: float = _INTERVAL_S) -> SupervisedLoop:
    """A loop that warns while the host does not resolve.

    The first lookup waits for one interval: a new pod's name appears late, and DNS servers would cache its absence.
    """
    first_s = time.monotonic() + interval_s

    async def look_up() -> None:
        if time.monotonic() < first_s:
            return
        try:
            async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
                await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            logger.warning(
                "advertised_host_not_resolved",
                listener=listener,
                host=host,
                error=str(error) or "timed out",
                remedy="add the name to DNS or change advertised.listeners;"
                " for the Helm chart see docs/install/kubernetes.md#addresses",
            )

    return SupervisedLoop("advertised name", look_up, interval_s=interval_s)
