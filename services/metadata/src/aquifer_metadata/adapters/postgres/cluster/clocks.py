"""The reference time of the cluster, and the processes whose clocks differ from it."""

from datetime import timedelta

from aquifer_core.bounds.stored import SKEWED_CLOCKS
from aquifer_core.ports import Clock
from sqlalchemy import BigInteger, cast, delete, func, select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import clock_skew
from aquifer_metadata.domain.cluster import ClockReadings

_REPORT_LIFETIME = timedelta(seconds=30)
# Bounded on both sides, because the clock may have been set back since.
_IS_RECENT = clock_skew.c.reported_at.between(
    func.now() - _REPORT_LIFETIME, func.now() + _REPORT_LIFETIME
)
_READINGS = select(
    cast(func.extract("epoch", func.clock_timestamp()) * 1000, BigInteger),
    select(func.jsonb_object_agg(clock_skew.c.process, clock_skew.c.skew_ms))
    .where(_IS_RECENT)
    .scalar_subquery(),
)


class SqlClockStore:
    """Implements `ClockStore`."""

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._clock = clock

    async def describe(self) -> ClockReadings:
        """Reads the database's time, this service's time, and the recently reported skews."""

        async def work(connection: AsyncConnection) -> ClockReadings:
            before_ms = self._clock.now_ms()
            database_ms, skews_ms = (await connection.execute(_READINGS)).one()
            # The database's time is clamped to the local times before and after the query, so that
            # a slow query does not look like skew.
            service_ms = min(max(before_ms, database_ms), self._clock.now_ms())
            return ClockReadings(
                database_time_ms=database_ms, service_time_ms=service_ms, skews_ms=skews_ms or {}
            )

        return await self._database.read(work)

    async def report(self, process: str, skew_ms: int) -> None:
        """Records how far a process's clock is ahead. Idempotent.

        A skew of 0 withdraws the process's report, and also deletes all outdated reports.
        """

        async def work(connection: AsyncConnection) -> None:
            if not skew_ms:
                obsolete = (clock_skew.c.process == process) | ~_IS_RECENT
                await connection.execute(delete(clock_skew).where(obsolete))
                return
            others = select(func.count()).where(clock_skew.c.process != process, _IS_RECENT)
            SKEWED_CLOCKS.check((await connection.execute(others)).scalar_one() + 1)
            values = {"skew_ms": skew_ms, "reported_at": func.now()}
            await connection.execute(
                insert(clock_skew)
                .values(process=process, **values)
                .on_conflict_do_update(index_elements=[clock_skew.c.process], set_=values)
            )

        await self._database.write(work)
