"""How a server's health service says which of its dependencies is unusable.

Each probe has an entry `dependency:NAME` beside those of the gRPC services. Anyone may ask, so it
carries no error text.
"""

from enum import StrEnum
from typing import Final

from grpc_health.v1.health_pb2 import HealthCheckResponse

ENTRY_PREFIX: Final = "dependency:"
ZONE_TRAILER: Final = "aquifer-zone-bin"
"""The trailer of a health check that has the server's zone in UTF-8, if the server has a zone."""
TROUBLE_TRAILER: Final = "aquifer-trouble"
"""The trailer of a health check that names the unusable dependencies, if there are any. A server
that only drains has none, and finishes its calls.
"""

OBJECT_STORE: Final = "object store"
STORE_WRITES: Final = "object store writes"
KEY_RING: Final = "key ring"
DATABASE: Final = "postgresql"
DATABASE_LOGIN: Final = "postgresql login"
"""This entry fails while new connections are refused. The server stays ready while its open ones work."""


class Trouble(StrEnum):
    """What is wrong with a dependency, as the predicate of a sentence."""

    SILENT = "does not answer"
    FAILING = "fails with an error"


STATUSES: Final = {
    None: HealthCheckResponse.SERVING,
    Trouble.SILENT: HealthCheckResponse.UNKNOWN,
    Trouble.FAILING: HealthCheckResponse.NOT_SERVING,
}
