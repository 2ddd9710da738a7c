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
    """Returns the batches of idempotent producers in a request, read from their headers.

    Each is a tuple: a key for its producer and partition, its first sequence, its number of
    records, and its position among all batches of the request.

    The list is empty for a transactional request, where a gap in the sequence aborts the
    transaction.
    """
    if body.transactional_id is not None:
        return []
    batches, position = [], 0
    for topic in body.topic_data:
        topic_hash = hash(topic.topic_key)
        for data in topic.partition_data:
            if data.records and len(data.records) >= _PRODUCER_FIELDS.size:
                producer_id, epoch, first_sequence, record_count = _PRODUCER_FIELDS.unpack_from(
                    data.records
                )
                if producer_id >= 0:
                    # A hash bounds memory for any topic name; a collision costs one retry.
                    key = hash((topic_hash, data.index, producer_id, epoch))
                    batches.append((key, first_sequence, record_count, position))
            position += 1
    return batches


class SequenceGaps:
    """Remembers the gaps that this broker's retriable errors have left in producers' sequences.

    Each error is kept under the producer and partition, and the sequence at which the next batch
    starts.
    """

    def __init__(self) -> None:
        self._errors: LRUCache[tuple[int, int], ErrorCode] = LRUCache(_MAX_GAPS)

    def propagate_errors(
        self, batches: Sequence[SequencedBatch], results: Sequence[PartitionProduceResponse]
    ) -> None:
        """Replaces a batch's sequence error in `results` by its predecessor's retriable error.

        For example, if the batch with sequences 0 to 9 times out, that error is remembered under
        sequence 10. If the batch that starts at 10 is then out of order, it gets the timeout
        instead. A remembered error is used only once, so a real gap shows on the retry.
        """
        for key, first_sequence, record_count, position in batches:
            result = results[position]
            if not (code := result["error_code"]):
                continue
            if code is ErrorCode.out_of_order_sequence_number:
                code = result["error_code"] = self._errors.pop((key, first_sequence), code)
            if code.retriable:
                self._errors[key, (first_sequence + record_count) % _SEQUENCES] = code
