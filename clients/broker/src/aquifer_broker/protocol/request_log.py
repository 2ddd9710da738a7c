"""Records each served request: always as metrics, and at DEBUG as a log line."""

import logging
import time
from typing import Final

import structlog
from aquifer_rpc.telemetry.log_levels import LOG_LEVELS

from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.traffic_metrics import request_served
from aquifer_broker.protocol.versions import ApiKey

_NAME: Final = "kafka.request.logger"
"""Kafka's name, which runbooks use."""

_logger = structlog.get_logger(_NAME)
_threshold = LOG_LEVELS.threshold(_NAME)


def record_request(header: tuple[ApiKey, int, int], client: Client, started_s: float) -> None:
    """Records a request. The log line omits the body, which may hold credentials, and the client
    id, which for a broker is a secret.
    """
    duration_s = time.perf_counter() - started_s
    api_key, version, correlation_id = header
    request_served(api_key, duration_s)
    if _threshold.level <= logging.DEBUG:
        _logger.debug(
            "request_served",
            api=api_key.name,
            version=version,
            correlation_id=correlation_id,
            listener=client.listener,
            client=client.host,
            port=client.port,
            principal=client.principal,
            duration_ms=round(duration_s * 1000, 3),
        )
