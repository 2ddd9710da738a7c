"""Finds out whether this broker's advertised addresses lead to its own listeners."""

import asyncio
import secrets
import time
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from typing import Final

from aquifer_core.cluster_metadata.topology import Endpoint
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.protocol.codec import encode_request
from aquifer_broker.protocol.listener.tls import ListenerTls
from aquifer_broker.protocol.versions import ApiKey

_ARRIVAL_S: Final = 2.0
_FIRST_PAUSE_S: Final = 2.0
_MAX_PROBE_BYTES: Final = 100


class OwnAddresses:
    """Sends a probe to each advertised address, and sees whether it arrives at this broker's listener.

    A probe is an ApiVersions request with a random *mark* as its client id. A failure proves
    nothing by itself, because a name may resolve only where its clients are. It counts only if the
    established brokers, with which a new one is compared, reach themselves.

    Attributes:
        reached: The listeners whose addresses are known to work.
    """

    def __init__(self, tls: Mapping[str, ListenerTls]) -> None:
        self.reached: set[str] = set()
        self._tls = tls
        # By listener, the mark of the probe in flight, and the event that its arrival sets.
        self._awaited: dict[str, tuple[bytes, asyncio.Event]] = {}
        # For `check_now_and_then`: the next pause, and the monotonic time of the next probes.
        self._pause_s = _FIRST_PAUSE_S
        self._due_s = 0.0

    def recognises(self, frame: memoryview, listener: str) -> bool:
        """Whether a request is this broker's own probe, which needs no response. If so, notes its arrival."""
        if (awaited := self._awaited.get(listener)) is None or len(frame) > _MAX_PROBE_BYTES:
            return False
        mark, arrived = awaited
        if is_own := mark in bytes(frame):
            arrived.set()
        return is_own

    async def check(self, endpoints: Collection[Endpoint]) -> None:
        """Probes the endpoints that are not known to work."""
        unknown = [endpoint for endpoint in endpoints if endpoint.listener not in self.reached]
        await asyncio.gather(*map(self._try, unknown))

    async def check_now_and_then(self, endpoints: Collection[Endpoint]) -> None:
        """Probes the endpoints at doubling intervals, for a name or a load balancer that appears late."""
        if time.monotonic() >= self._due_s:
            self._due_s, self._pause_s = time.monotonic() + self._pause_s, 2 * self._pause_s
            await self.check(endpoints)

    async def _try(self, endpoint: Endpoint) -> None:
        """Sends a probe to `endpoint`, and adds its listener to `reached` if `recognises` sees it in time."""
        name, mark, arrived = endpoint.listener, secrets.token_hex(16), asyncio.Event()
        self._awaited[name] = mark.encode(), arrived
        try:
            with suppress(OSError, UnicodeError, InvalidConfigurationError):
                context = self._tls[name].unverifying_context() if name in self._tls else None
                async with asyncio.timeout(_ARRIVAL_S):
                    _, writer = await asyncio.open_connection(
                        endpoint.host, endpoint.port, ssl=context
                    )
                    with closing(writer):
                        writer.writelines(encode_request(ApiKey.API_VERSIONS, 0, 0, mark, {}))
                        await arrived.wait()
                        self.reached.add(name)
        finally:
            del self._awaited[name]
