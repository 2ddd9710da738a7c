"""Metrics of the partitions that a broker leads."""

from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import get_meter

_METER: Final = get_meter("aquifer_broker")
_EXPANDS: Final = _METER.create_counter(**semconv.REPLICATION_ISR_EXPANDS.arguments)
_SHRINKS: Final = _METER.create_counter(**semconv.REPLICATION_ISR_SHRINKS.arguments)


def isr_changed(added: int, removed: int) -> None:
    """Counts replicas that joined or left the ISR of a partition led here."""
    _EXPANDS.add(added)
    _SHRINKS.add(removed)
