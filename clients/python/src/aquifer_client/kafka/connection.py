"""An aiokafka connection that does not wait long for a silent broker."""

from typing import Any, Final

from aiokafka.conn import AIOKafkaConnection  # type: ignore[import-untyped]
from aquifer_rpc.process.silent_peers import end_when_silent

_MAX_IDLE_MS: Final = 10_000
"""A proxy answers keepalive probes even for a connection that it has forgotten."""


class ProbedConnection(AIOKafkaConnection):  # type: ignore[misc]
    """A connection that closes when it is idle, or when the broker's host is silent."""

    def __init__(self, host: str, port: int, **options: Any) -> None:
        super().__init__(host, port, max_idle_ms=_MAX_IDLE_MS, **options)

    async def connect(self) -> None:
        """Connects and logs in."""
        _, writer = await super().connect()
        end_when_silent(writer.get_extra_info("socket"))
