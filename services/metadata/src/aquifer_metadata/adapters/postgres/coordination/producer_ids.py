"""Allocates blocks of producer ids."""

from sqlalchemy import BigInteger, cast, func, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import not_initialized
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import producer_id_block


class SqlProducerIdStore:
    """Implements `ProducerIdStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def allocate_producer_ids(self, count: int) -> int:
        """Reserves `count` consecutive producer ids, and returns the first."""
        block = producer_id_block.c
        # Logs remember producer ids. No id is below the current time in microseconds, so that a new
        # or rolled back database does not issue the same ids again.
        micros = cast(func.extract("epoch", func.now()) * 1_000_000, BigInteger)
        statement = (
            update(producer_id_block)
            .values(next_producer_id=func.greatest(block.next_producer_id, micros) + count)
            .returning(block.next_producer_id)
        )

        async def work(connection: AsyncConnection) -> int:
            end = await connection.scalar(statement)
            if end is None:
                raise not_initialized()
            return int(end) - count

        return await self._database.write(work)
