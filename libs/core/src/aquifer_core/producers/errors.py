"""Why a producer's batch or marker is refused, each with its Kafka error code."""

from typing import ClassVar

from aquifer_core.errors import PreconditionError


class ProducerError(PreconditionError):
    """Producer state does not allow an append."""

    kafka_error_code: ClassVar[int]


class OutOfOrderSequenceError(ProducerError):
    """The sequence does not follow the producer's last one (OUT_OF_ORDER_SEQUENCE_NUMBER)."""

    kafka_error_code: ClassVar[int] = 45


class InvalidProducerEpochError(ProducerError):
    """The producer was replaced by one with a higher epoch (INVALID_PRODUCER_EPOCH)."""

    kafka_error_code: ClassVar[int] = 47


class InvalidTxnStateError(ProducerError):
    """A non-transactional batch inside a transaction (INVALID_TXN_STATE)."""

    kafka_error_code: ClassVar[int] = 48


class TransactionCoordinatorFencedError(ProducerError):
    """A transaction marker of a replaced coordinator (TRANSACTION_COORDINATOR_FENCED)."""

    kafka_error_code: ClassVar[int] = 52
