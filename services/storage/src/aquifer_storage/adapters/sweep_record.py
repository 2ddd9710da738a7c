"""Metrics of leftover sweeps."""

from collections.abc import Awaitable, Callable
from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics

_LEFTOVERS: Final = metrics.get_meter("aquifer_storage").create_counter(
    **semconv.OBJECT_STORE_LEFTOVERS.arguments
)


def recorded(sweep: Callable[[], Awaitable[int]], store: str) -> Callable[[], Awaitable[int]]:
    """Wraps a sweep so that the number of objects that it deletes is added to a metric."""

    async def counted() -> int:
        swept = await sweep()
        if swept:
            _LEFTOVERS.add(swept, {semconv.OBJECT_STORE.key: store})
        return swept

    return counted
