"""How a server's health service says which of its dependencies is unusable.

Each probe has an entry `dependency:NAME` beside those of the gRPC services. Anyone may ask, so it carries no error text.
"""

from enum import StrEnum
from typing import Final

from grpc_health.v1.health_pb2 import HealthCheckResponse

ENTRY_PREFIX: Final = "dependency:"

OBJECT_STORE: Final = "object store"
STORE_WRITES: Final = "object store writes"
KEY_RING: Final = "key ring"
DATABASE: Final = "postgresql"


class Trouble(StrEnum):
    """What is wrong with a dependency, as the predicate of a sentence."""

    SILENT = "does not answer"
    FAILING = "fails with an error"


STATUSES: Final = {
    None: HealthCheckResponse.SERVING,
    Trouble.SILENT: HealthCheckResponse.UNKNOWN,
    Trouble.FAILING: HealthCheckResponse.NOT_SERVING,
}
