"""Records connection pool usage, waits and failures."""

import time
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Meter, Observation
from sqlalchemy import event
from sqlalchemy.engine import URL, Dialect, Engine
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.exc import TimeoutError as PoolTimeoutError
from sqlalchemy.pool import ConnectionPoolEntry, QueuePool

from aquifer_metadata.adapters.postgres.engine import pool_semconv as names

_TAKEN_AT: Final = "aquifer_taken_at_s"

_Labels = tuple[tuple[str, str], ...]


class PoolMetrics:
    """The instruments of a meter, and the pools they observe."""

    def __init__(self, meter: Meter) -> None:
        self._pools: weakref.WeakSet[PoolRecord] = weakref.WeakSet()
        self.timeouts = meter.create_counter(**names.TIMEOUTS.arguments)
        self.invalidations = meter.create_counter(**names.INVALIDATIONS.arguments)
        self.create_time = meter.create_histogram(**names.CREATE_TIME.arguments)
        self.wait_time = meter.create_histogram(**names.WAIT_TIME.arguments)
        self.use_time = meter.create_histogram(**names.USE_TIME.arguments)
        for metric, values in (
            (names.CONNECTION_COUNT, PoolRecord.connections),
            (names.CONNECTION_MAX, PoolRecord.max_connections),
            (names.PENDING_REQUESTS, PoolRecord.waiting),
        ):
            meter.create_observable_up_down_counter(
                **metric.arguments, callbacks=[self._observer(values)]
            )

    def record_of(self, engine: Engine) -> PoolRecord:
        """Measures an engine's pool until the record is closed or dropped."""
        record = PoolRecord(self, engine)
        self._pools.add(record)
        return record

    def forget(self, record: PoolRecord) -> None:
        """Stops reporting a pool."""
        self._pools.discard(record)

    def _observer(
        self, values: Callable[[PoolRecord], dict[_Labels, int]]
    ) -> Callable[[CallbackOptions], Iterable[Observation]]:
        """Returns the callback of an instrument that reports `values` of every pool, by labels."""

        def observe(_options: CallbackOptions) -> Iterable[Observation]:
            # Pools with the same name are summed.
            total: Counter[_Labels] = Counter()
            for pool in list(self._pools):
                total.update(values(pool))
            return [Observation(value, dict(labels)) for labels, value in total.items()]

        return observe


class PoolRecord:
    """Metrics of one pool. Wrap each checkout in `wait`; the rest comes from pool events."""

    def __init__(self, owner: PoolMetrics, engine: Engine) -> None:
        self._owner = owner
        self._engine = engine
        self._pending = 0
        self._name: _Labels = ((names.POOL_NAME.key, pool_name(engine.url)),)
        self._labels = dict(self._name)
        owner.timeouts.add(0, self._labels)
        owner.invalidations.add(0, self._labels)
        event.listen(engine, "do_connect", self._connect)
        event.listen(engine, "checkout", self._checkout)
        event.listen(engine, "checkin", self._checkin)
        event.listen(engine, "invalidate", self._invalidate)

    @contextmanager
    def wait(self) -> Iterator[None]:
        """Measures a wait for a connection; failed attempts to connect are not counted as waits."""
        began_s = time.monotonic()
        self._pending += 1
        try:
            yield
        except PoolTimeoutError:
            self._owner.timeouts.add(1, self._labels)
            raise
        finally:
            self._pending -= 1
        self._owner.wait_time.record(time.monotonic() - began_s, self._labels)

    def close(self) -> None:
        """Takes the pool out of the gauges; idempotent."""
        self._owner.forget(self)

    def connections(self) -> dict[_Labels, int]:
        """Connections in use and idle."""
        pool = self._pool()
        key = names.CONNECTION_STATE.key
        return {
            (*self._name, (key, "used")): pool.checkedout(),
            (*self._name, (key, "idle")): pool.checkedin(),
        }

    def max_connections(self) -> dict[_Labels, int]:
        """Maximum open connections."""
        return {self._name: self._pool().size()}

    def waiting(self) -> dict[_Labels, int]:
        return {self._name: self._pending}

    def _pool(self) -> QueuePool:
        # The engine makes a new pool when all connections were lost.
        pool = self._engine.pool
        assert isinstance(pool, QueuePool)
        return pool

    def _connect(
        self,
        dialect: Dialect,
        entry: ConnectionPoolEntry,
        arguments: tuple[Any, ...],
        parameters: dict[str, Any],
    ) -> DBAPIConnection:
        """Opens a connection in SQLAlchemy's place, in order to measure how long that takes."""
        began_s = time.monotonic()
        connection = dialect.connect(*arguments, **parameters)
        self._owner.create_time.record(time.monotonic() - began_s, self._labels)
        return connection

    def _checkout(self, _: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: Any) -> None:
        entry.info[_TAKEN_AT] = time.monotonic()

    def _checkin(self, _: DBAPIConnection | None, entry: ConnectionPoolEntry) -> None:
        if (taken_at_s := entry.info.pop(_TAKEN_AT, None)) is not None:
            self._owner.use_time.record(time.monotonic() - taken_at_s, self._labels)

    def _invalidate(
        self, _: DBAPIConnection, _entry: ConnectionPoolEntry, _error: BaseException | None
    ) -> None:
        self._owner.invalidations.add(1, self._labels)


def pool_name(url: URL) -> str:
    """The pool name for an address."""
    return f"{url.host or 'localhost'}:{url.port or 5432}/{url.database or ''}"


POOLS: Final = PoolMetrics(metrics.get_meter("aquifer_metadata"))
"""The process-wide instance."""
