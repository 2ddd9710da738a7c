"""Connection pool metrics, named by OpenTelemetry's database client conventions."""

from typing import Final

from aquifer_rpc.telemetry.semconv import Attribute, counter, histogram, up_down_counter

POOL_NAME: Final = Attribute(
    key="db.client.connection.pool.name", doc="The pool, as host:port/database."
)
CONNECTION_STATE: Final = Attribute(key="db.client.connection.state", doc="`used` or `idle`.")

CONNECTION_COUNT: Final = up_down_counter(
    name="db.client.connection.count",
    unit="{connection}",
    doc="Connections to PostgreSQL, including those being opened.",
    attributes=(POOL_NAME, CONNECTION_STATE),
)
CONNECTION_MAX: Final = up_down_counter(
    name="db.client.connection.max",
    unit="{connection}",
    doc="Maximum size of the pool.",
    attributes=(POOL_NAME,),
)
PENDING_REQUESTS: Final = up_down_counter(
    name="db.client.connection.pending_requests",
    unit="{request}",
    doc="Transactions and statements that wait for a connection.",
    attributes=(POOL_NAME,),
)
TIMEOUTS: Final = counter(
    name="db.client.connection.timeouts",
    unit="{timeout}",
    doc="Timeouts while waiting for a free connection.",
    attributes=(POOL_NAME,),
)
CREATE_TIME: Final = histogram(
    name="db.client.connection.create_time",
    unit="s",
    doc="Time to open a connection; the count is the number of connections opened.",
    attributes=(POOL_NAME,),
)
WAIT_TIME: Final = histogram(
    name="db.client.connection.wait_time",
    unit="s",
    doc="Time to get a connection from the pool, including opening and validation.",
    attributes=(POOL_NAME,),
)
USE_TIME: Final = histogram(
    name="db.client.connection.use_time",
    unit="s",
    doc="Time a connection is checked out of the pool.",
    attributes=(POOL_NAME,),
)
INVALIDATIONS: Final = counter(
    name="aquifer.db.connection.invalidations",
    unit="{connection}",
    doc="Broken connections that were discarded.",
    attributes=(POOL_NAME,),
)
