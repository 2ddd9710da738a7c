"""Ends the transactions whose outcome was lost."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer.broker.v1.broker_log_service_pb2 import EndHangingTransactionsRequest
from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError

from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """Topic and number of the partitions where a transaction has ended, and the errors of the brokers that failed."""

    partitions: Sequence[tuple[str, int]]
    errors: Sequence[AquiferError]


async def end_hanging(session: Session, request: EndHangingTransactionsRequest) -> Ended:
    """Asks every running broker to end the hanging transactions, even if one broker fails. Safe to repeat.

    Raises:
        PreconditionError: No broker can be asked.
    """
    brokers = (await session.metadata.snapshot()).brokers
    addresses = [
        broker.broker_log_address
        for broker in brokers
        if broker.alive and broker.broker_log_address
    ]
    if not addresses:
        raise PreconditionError(
            "no broker node with remote storage is running; for Apache Kafka and other brokers, use kafka-transactions.sh abort",
            reason=ErrorReason.NOT_READY,
        )
    partitions, errors = [], []
    for broker in map(session.broker, addresses):
        try:
            response = await broker.end_hanging_transactions.send(request)
        except AquiferError as error:
            errors.append(error)
        else:
            partitions += [
                (partition.topic, partition.partition) for partition in response.partitions
            ]
    return Ended(partitions=partitions, errors=errors)
