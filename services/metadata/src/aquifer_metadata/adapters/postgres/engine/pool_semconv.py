"""Connection pool metrics, named by OpenTelemetry's database client conventions."""

from typing import Final

from aquifer_rpc.telemetry.semconv import Attribute, counter, histogram, up_down_counter

POOL_NAME: Final = Attribute(
    key="db.client.connection.pool.name",
    doc="Name of the connection pool, in the form `host:port/database`.",
)
CONNECTION_STATE: Final = Attribute(
    key="db.client.connection.state", doc="State of a database connection: `used` or `idle`."
)

CONNECTION_COUNT: Final = up_down_counter(
    name="db.client.connection.count",
    unit="{connection}",
    doc="Connections to PostgreSQL, including those being opened.",
    attributes=(POOL_NAME, CONNECTION_STATE),
)
CONNECTION_MAX: Final = up_down_counter(
    name="db.client.connection.max",
    unit="{connection}",
    doc="Maximum number of connections in the pool.",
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
    doc=(
        "Time taken to open a database connection. The histogram's count is the number of "
        "connections opened."
    ),
    attributes=(POOL_NAME,),
)
WAIT_TIME: Final = histogram(
    name="db.client.connection.wait_time",
    unit="s",
    doc=(
        "Time taken to get a connection from the pool, including the time to open and validate it."
    ),
    attributes=(POOL_NAME,),
)
USE_TIME: Final = histogram(
    name="db.client.connection.use_time",
    unit="s",
    doc="Time from taking a connection out of the pool to returning it.",
    attributes=(POOL_NAME,),
)
INVALIDATIONS: Final = counter(
    name="aquifer.db.connection.invalidations",
    unit="{connection}",
    doc="Broken connections that were discarded.",
    attributes=(POOL_NAME,),
)
