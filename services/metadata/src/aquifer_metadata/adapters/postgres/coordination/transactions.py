"""Producer ids and transactional ids."""

from typing import Any

from aquifer_core.cluster_metadata.topology import TopicPartition, TransactionState
from aquifer_core.errors import ConcurrentUpdateError
from sqlalchemy import BigInteger, cast, func, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import not_initialized
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import producer_id_block, transaction_state


class SqlTransactionStore:
    """Implements `TransactionStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def allocate_producer_ids(self, count: int) -> int:
        block = producer_id_block.c
        # Logs remember producer ids. With the clock as a floor, a new or rolled back database does not issue them again.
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

    async def get(self, transactional_id: str) -> TransactionState | None:
        query = select(transaction_state).where(
            transaction_state.c.transactional_id == transactional_id
        )
        if not (rows := await self._database.rows(query)):
            return None
        values = rows[0]._asdict()
        values["partitions"] = tuple(
            TopicPartition(topic=topic, partition=partition)
            for topic, partition in rows[0].partitions
        )
        return TransactionState(**values)

    async def put(self, state: TransactionState) -> int:
        version = state.version + 1
        values = {
            "producer_id": state.producer_id,
            "producer_epoch": state.producer_epoch,
            "timeout_ms": state.timeout_ms,
            "state": state.state,
            "partitions": [[named.topic, named.partition] for named in state.partitions],
            "start_timestamp_ms": state.start_timestamp_ms,
            "version": version,
        }
        key = transaction_state.c.transactional_id

        async def work(connection: AsyncConnection) -> bool:
            if state.version == 0:
                made = insert(transaction_state).values(
                    transactional_id=state.transactional_id, **values
                )
                written: Any = made.on_conflict_do_nothing().returning(transaction_state.c.version)
            else:
                moved = update(transaction_state).where(
                    key == state.transactional_id, transaction_state.c.version == state.version
                )
                written = moved.values(**values).returning(transaction_state.c.version)
            return await connection.scalar(written) is not None

        if not await self._database.write(work):
            raise ConcurrentUpdateError(
                f"transactional id {state.transactional_id!r} is no longer at version {state.version}"
            )
        return version
