"""Metrics of Kafka client traffic."""

from typing import Final

from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.named_counters import NamedCounter
from opentelemetry import metrics

from aquifer_broker.protocol.recent_traffic import RECENT
from aquifer_broker.protocol.versions import ApiKey

_METER: Final = metrics.get_meter("aquifer_broker")
_DURATION: Final = _METER.create_histogram(**semconv.KAFKA_REQUEST_DURATION.arguments)
_PRODUCED: Final = NamedCounter(_METER, semconv.KAFKA_PRODUCE_BYTES)
_FETCHED: Final = NamedCounter(_METER, semconv.KAFKA_FETCH_BYTES)
_CONNECTIONS: Final = _METER.create_gauge(**semconv.KAFKA_CONNECTIONS.arguments)
_REFUSED: Final = _METER.create_counter(**semconv.KAFKA_CONNECTIONS_REFUSED.arguments)

_API_ATTRIBUTES: Final = {api_key: {semconv.KAFKA_API.key: api_key.name} for api_key in ApiKey}


def request_served(api_key: ApiKey, seconds: float) -> None:
    """Records a completed request."""
    _DURATION.record(seconds, _API_ATTRIBUTES[api_key])
    if api_key is ApiKey.PRODUCE:
        RECENT.current().acknowledged(seconds)


def produced(topic: str, size_bytes: int) -> None:
    """Records produced bytes."""
    _PRODUCED.add(size_bytes, topic)
    RECENT.current().written_bytes += size_bytes


def fetched(topic: str, size_bytes: int) -> None:
    """Records fetched bytes."""
    _FETCHED.add(size_bytes, topic)
    RECENT.current().read_bytes += size_bytes


def connection_refused(listener: str, limit: str) -> None:
    """Records a connection that was refused, or closed to make room."""
    _REFUSED.add(
        1, {semconv.KAFKA_LISTENER.key: listener, semconv.CONNECTION_LIMIT.key: str(limit)}
    )


class _OpenConnections:
    """Connection count across all listeners of the process."""

    count = 0


def connections_changed(by: int) -> None:
    """Adjusts the number of open connections."""
    _OpenConnections.count += by
    _CONNECTIONS.set(_OpenConnections.count)
