"""The system clock."""

import asyncio
import time


class SystemClock:
    """The machine's clocks; implements `aquifer_core.ports.Clock`."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_s(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
