"""Converts transaction state to and from protobuf."""

from typing import Final

from aquifer.metadata.v1 import transaction_service_pb2 as pb
from aquifer_core.cluster_metadata import transactions
from aquifer_core.errors import InvalidRequestError

from aquifer_rpc.convert import tip_from_pb, tip_to_pb

_SCALARS: Final = (
    "transactional_id",
    "cluster_version",
    "has_offsets",
    "timed_out",
    "timeout_ms",
    "started_ms",
    "updated_ms",
    "coordinator_epoch",
    "decided_epoch",
    "version",
    "last_ended",
)


def producer_to_pb(producer: transactions.ProducerIdentity) -> pb.ProducerIdentity:
    return pb.ProducerIdentity(producer_id=producer.producer_id, epoch=producer.epoch)


def producer_from_pb(message: pb.ProducerIdentity) -> transactions.ProducerIdentity:
    return transactions.ProducerIdentity(message.producer_id, message.epoch)


def transaction_to_pb(value: transactions.Transaction) -> pb.Transaction:
    return pb.Transaction(
        producer=producer_to_pb(value.producer),
        previous_producer=producer_to_pb(value.previous_producer),
        marker_producer=producer_to_pb(value.marker_producer),
        phase=value.phase.value,
        partitions=map(tip_to_pb, value.partitions),
        **{name: getattr(value, name) for name in _SCALARS},
    )


def transaction_from_pb(message: pb.Transaction) -> transactions.Transaction:
    try:
        phase = transactions.TransactionPhase(message.phase)
    except ValueError:
        raise InvalidRequestError(
            f"transaction.phase is {message.phase!r}; use one of {', '.join(transactions.TransactionPhase)}"
        ) from None
    return transactions.Transaction(
        producer=producer_from_pb(message.producer),
        previous_producer=producer_from_pb(message.previous_producer),
        marker_producer=producer_from_pb(message.marker_producer),
        phase=phase,
        partitions=frozenset(map(tip_from_pb, message.partitions)),
        **{name: getattr(message, name) for name in _SCALARS},
    )
