"""The broker's settings for diskless topics."""

from dataclasses import dataclass
from functools import cached_property
from typing import Annotated

from aquifer_core.cluster_metadata.wal import MAX_ROLL_DELAY_MS

from aquifer_broker.config.keys.diskless_keys import (
    DEFAULT_CAP_PER_S,
    DEFAULT_HIGHER_CAP_PER_S,
    MAX_PUTS_PER_SECOND,
    PUTS_PER_SECOND,
)


@dataclass(frozen=True, kw_only=True)
class DisklessSettings:
    """The broker's settings for diskless topics.

    The *cap* is the highest rate at which WAL files that are not full are uploaded.
    `max_puts_per_s` is the cap if the user has set it. It is None if the user has set only
    `puts_per_s`, which is then the cap too. It is 0 if neither is set, and the default caps apply.
    """

    file_bytes: Annotated[int, "diskless.wal.file.bytes"]
    puts_per_s: Annotated[float, PUTS_PER_SECOND]
    max_puts_per_s: Annotated[float | None, MAX_PUTS_PER_SECOND] = None
    paces_producers: Annotated[bool, "diskless.producer.pacing.enable"] = True
    buffer_bytes: Annotated[int, "diskless.wal.buffer.bytes"]
    cache_bytes: Annotated[int, "diskless.cache.bytes"]
    segment_ms: Annotated[int, "diskless.segment.ms"]
    max_roll_delay_ms: Annotated[int, "diskless.segment.max.delay.ms"] = MAX_ROLL_DELAY_MS
    retention_check_ms: Annotated[int, "log.retention.check.interval.ms"] = 300_000
    storage_endpoints: Annotated[tuple[str, ...], "diskless.storage.endpoints"]

    @cached_property
    def cap_per_s(self) -> float:
        """The maximum uploads per second of files that are not full, including early uploads."""
        return self._explicit_cap_per_s or DEFAULT_CAP_PER_S

    @cached_property
    def higher_cap_per_s(self) -> float:
        """The cap that replaces `cap_per_s` while a producer with small requests is falling behind.

        Such a producer has only one request in flight, or sends a separate request for each of many
        partitions.
        """
        return self._explicit_cap_per_s or DEFAULT_HIGHER_CAP_PER_S

    @cached_property
    def cap_key(self) -> str:
        """The key that sets `cap_per_s`."""
        return PUTS_PER_SECOND if self.max_puts_per_s is None else MAX_PUTS_PER_SECOND

    @cached_property
    def interval_s(self) -> float:
        """The time between uploads while producers keep up."""
        return 1 / min(self.puts_per_s, self.cap_per_s)

    @cached_property
    def _explicit_cap_per_s(self) -> float:
        return self.puts_per_s if self.max_puts_per_s is None else self.max_puts_per_s
