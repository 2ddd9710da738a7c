"""Gives a pipelined batch the retriable error of its predecessor, instead of a sequence error.

On OUT_OF_ORDER_SEQUENCE_NUMBER librdkafka bumps its epoch and renumbers the unacknowledged batches of
all partitions. Those already appended would then be stored twice.
"""

import struct
from collections.abc import Sequence
from typing import Final

from cachetools import LRUCache
from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.messages.requests import ProduceRequest
from aquifer_broker.protocol.messages.responses import PartitionProduceResponse

_PRODUCER_FIELDS: Final = struct.Struct(">43xqhii")
_SEQUENCES: Final = 2**31
_MAX_GAPS: Final = 10_000


SequencedBatch = tuple[int, int, int, int]
"""A batch of an idempotent producer: a key of producer and partition, the first sequence, the
records, and the position in the request.
"""


def sequenced_batches(body: ProduceRequest) -> list[SequencedBatch]:
    """The idempotent batches of a request. A transaction needs no help: a gap aborts it."""
    if body.transactional_id is not None:
        return []
    batches, position = [], 0
    for topic in body.topic_data:
        name = hash(topic.topic_key)
        for data in topic.partition_data:
            if data.records and len(data.records) >= _PRODUCER_FIELDS.size:
                producer_id, epoch, first, count = _PRODUCER_FIELDS.unpack_from(data.records)
                if producer_id >= 0:
                    # A hash bounds memory for any topic name; a collision costs one retry.
                    key = hash((name, data.index, producer_id, epoch))
                    batches.append((key, first, count, position))
            position += 1
    return batches


class SequenceGaps:
    """The gaps that this broker's retriable errors have left."""

    def __init__(self) -> None:
        self._errors: LRUCache[tuple[int, int], ErrorCode] = LRUCache(_MAX_GAPS)

    def propagate_errors(
        self, batches: Sequence[SequencedBatch], results: Sequence[PartitionProduceResponse]
    ) -> None:
        """Rewrites final results. Each error is used once, so a real gap shows on the retry."""
        for key, first, count, position in batches:
            result = results[position]
            if not (code := result["error_code"]):
                continue
            if code is ErrorCode.out_of_order_sequence_number:
                code = result["error_code"] = self._errors.pop((key, first), code)
            if code.retriable:
                self._errors[key, (first + count) % _SEQUENCES] = code
