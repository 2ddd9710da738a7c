"""Limits on what producers send. Stored batches are read, replicated and compacted without them."""

from typing import Final

from aquifer_core.bounds.bound import Bound

_SMALLER_BATCHES: Final = "Lower the producer's batch size."
_SMALLER_REQUESTS: Final = "Retry this batch, or lower max.request.size."

RECORDS_PER_BATCH: Final = Bound("Records in a batch", 1_000_000, "records", _SMALLER_BATCHES)
"""The highest `batch.num.messages` of librdkafka."""
RENUMBERED_RECORDS: Final = Bound(
    "Records in a batch with wrong offset deltas",
    100_000,
    "records",
    "Number the records of a batch from 0.",
)
HEADERS_PER_RECORD: Final = Bound("Headers of a record", 50_000, "headers", "Send fewer headers.")
HEADERS_PER_BATCH: Final = Bound("Headers in a batch", 2_000_000, "headers", _SMALLER_BATCHES)
BLOCKS_PER_BATCH: Final = Bound(
    "Snappy blocks or gzip members in a batch", 20_000, "blocks", "Compress in larger blocks."
)
DECOMPRESSED_BATCH: Final = Bound(
    "Decompressed size of a batch", 128 << 20, "bytes", _SMALLER_BATCHES
)
"""Every release had this limit, so readers of stored batches apply it too."""

DECOMPRESSED_REQUEST: Final = Bound(
    "Decompressed size of a Produce request", 256 << 20, "bytes", _SMALLER_REQUESTS
)
VALIDATION_TIME: Final = Bound(
    "CPU time to validate a Produce request", 3_000, "milliseconds", _SMALLER_REQUESTS
)
BATCHES_PER_PARTITION: Final = Bound(
    "Batches for one partition in a Produce request", 100, "batches", "Name each partition once."
)

PRODUCERS_PER_PARTITION: Final = Bound(
    "Producer ids that a partition remembers", 50_000, "producers", "Reuse producers."
)
"""Exceeding it is never an error: the producers that wrote longest ago expire early."""
