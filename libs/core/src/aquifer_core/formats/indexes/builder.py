"""Builds the offset and time index of a segment that is written once, front to back."""

from aquifer_core.formats.indexes import offset_index, time_index


class IndexBuilder:
    """Indexes batches by the rule of Kafka's `LogSegment.append`.

    A batch gets an entry if it starts more than `interval_bytes` after the last indexed one.

    Attributes:
        max_timestamp_ms: The largest timestamp so far; -1 while no batch has one.
    """

    def __init__(self, base_offset: int, interval_bytes: int) -> None:
        self.max_timestamp_ms = -1
        self._base_offset = base_offset
        self._interval_bytes = interval_bytes
        self._offset_index = bytearray()
        self._time_index = bytearray()
        self._indexed_position = 0  # The position in the offset index's last entry.
        self._indexed_ms = -1  # The timestamp in the time index's last entry.
        # The last offset of the batch with the largest timestamp, relative to `base_offset`.
        self._max_timestamp_offset = 0

    def add(self, position: int, last_offset: int, max_timestamp_ms: int) -> None:
        """Indexes the next batch, which starts at `position` in the segment."""
        relative_offset = last_offset - self._base_offset
        if max_timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms, self._max_timestamp_offset = max_timestamp_ms, relative_offset
        if position - self._indexed_position > self._interval_bytes:
            self._offset_index += offset_index.encode_entry(relative_offset, position)
            self._indexed_position = position
            self._index_time()

    def finish(self) -> tuple[bytes, bytes]:
        """The offset index and the time index."""
        self._index_time()
        return bytes(self._offset_index), bytes(self._time_index)

    def _index_time(self) -> None:
        if self.max_timestamp_ms > self._indexed_ms:
            self._time_index += time_index.encode_entry(
                self.max_timestamp_ms, self._max_timestamp_offset
            )
            self._indexed_ms = self.max_timestamp_ms
