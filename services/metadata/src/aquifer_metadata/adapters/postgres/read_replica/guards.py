"""Keeps the database of a read replica apart from those of other clusters."""

from typing import Final

from aquifer_core.cluster_metadata.read_replica import (
    READ_REPLICA_FEATURE,
    READ_REPLICA_OF,
    read_only_text,
)
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError
from sqlalchemy import exists, select
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.tables import read_replica

IS_READ_REPLICA: Final = exists(select(read_replica.c.id))
"""True if this is the database of a read replica."""


async def source_of(connection: AsyncConnection) -> str | None:
    """Returns the cluster id of a read replica's source; None if this is not the database of a read replica."""
    source: str | None = await connection.scalar(select(read_replica.c.source_cluster_id))
    return source


async def check_topics_writable(connection: AsyncConnection) -> None:
    """Raises `InvalidRequestError` in a read replica, whose topics only follow its source."""
    if source := await source_of(connection):
        raise InvalidRequestError(read_only_text(source))


async def check_same_kind(connection: AsyncConnection, broker: BrokerInfo) -> None:
    """Raises `InvalidConfigurationError` if a broker does not fit this database.

    A read replica's broker needs a read replica's database, and any other broker needs an ordinary
    database.
    """
    source = await source_of(connection)
    if bool(source) != (READ_REPLICA_FEATURE in broker.features):
        remedy = (
            f"of a read replica; set {READ_REPLICA_OF}={source}, or correct aquifer.metadata.endpoints"
            if source
            else "not that of a read replica any more; start the broker again"
        )
        raise InvalidConfigurationError(
            f"this metadata service is {remedy}", metadata={"brokerId": str(broker.broker_id)}
        )
