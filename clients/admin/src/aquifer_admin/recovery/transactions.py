"""Ends the transactions whose outcome was lost."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError

from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """Topic and number of the partitions where a transaction has ended, and the errors of the brokers that failed."""

    partitions: Sequence[tuple[str, int]]
    errors: Sequence[AquiferError]


async def end_hanging(
    session: Session, producer_id: int, topic: str, partition: int | None, *, commit: bool
) -> Ended:
    """Asks every running broker to commit or abort a producer's hanging transactions.

    A broker that fails does not stop the others, and its error is returned. It is safe to repeat.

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
            (
                "no broker node with remote storage is running; for Apache Kafka and other "
                "brokers, use kafka-transactions.sh abort"
            ),
            reason=ErrorReason.NOT_READY,
        )
    partitions, errors = [], []
    for broker in map(session.broker, addresses):
        try:
            response = await broker.end_hanging_transactions(
                producer_id=producer_id, topic=topic, partition=partition, commit=commit
            )
        except AquiferError as error:
            errors.append(error)
        else:
            partitions += [(ended.topic, ended.partition) for ended in response.partitions]
    return Ended(partitions=partitions, errors=errors)
