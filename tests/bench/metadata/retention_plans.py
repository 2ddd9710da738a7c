"""The statements of retention, as the page of plans shows them."""

import time
from collections.abc import Iterator, Mapping
from typing import Any

from aquifer_core.ports import RetentionPolicy
from aquifer_metadata.adapters.postgres.remote_log.retention import plan_values
from aquifer_metadata.adapters.postgres.remote_log.retention_statements import EXPIRY, PLAN, SURVEY
from bench.metadata.databases import OFFSETS_PER_SEGMENT, SEGMENT_BYTES, Dataset

_EPOCH = 0
_EXPIRED = 10


def retention_statements(dataset: Dataset) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Title, driver SQL and parameters, for a log ten segments over its limit."""
    policy = RetentionPolicy(
        retention_ms=-1,
        retention_bytes=(dataset.per_partition - _EXPIRED) * SEGMENT_BYTES,
        log_start_offset=0,
        log_end_offset=dataset.per_partition * OFFSETS_PER_SEGMENT,
    )
    tip = dataset.partition(dataset.partitions // 2)
    values = plan_values(tip, {_EPOCH: 0}, policy, int(time.time() * 1000))
    total = {"total_bytes": dataset.per_partition * SEGMENT_BYTES}
    yield "Retention candidates of a partition", PLAN.statement.text, values
    yield (
        "Retention on a large partition: sizing one page",
        SURVEY.statement.text,
        {**values, "page_size": 250_000},
    )
    yield (
        "Retention on a large partition: finding the first retained segment",
        EXPIRY.statement.text,
        {**values, **total, "page_size": 1_000},
    )
