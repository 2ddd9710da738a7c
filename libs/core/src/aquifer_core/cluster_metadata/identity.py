"""The identity of the database that a process serves: its cluster, and the rebuild that it stems from."""

from typing import Final

from aquifer_core.cluster_metadata.database_position import REBUILD_REMEDY
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError

IDENTITY_HEADER: Final = "aquifer-cluster"
"""Carries the database's identity in the metadata service's trailers, and the identity that the
caller has learned there in a request.
"""

USED_STORE: Final = (
    "the database is empty, but its bucket and key prefix already hold a cluster. If that cluster's database was lost,"
    f" {REBUILD_REMEDY}. To start another cluster beside it, run `aquifer store share`"
)
USED_STORE_KEY: Final = "usedStore"
"""Is in the metadata of the error with that text."""


def identity_of(cluster: str, rebuilt_at: int) -> str:
    """Builds an identity from a `cluster_digest` and the position number of the last rebuild, or 0."""
    return f"{cluster}-{rebuilt_at}"


def cluster_of(identity: str) -> str:
    """The `cluster_digest` in an identity."""
    return identity.partition("-")[0]


def mismatch(service: str, own: str, callers: str) -> RemoteStorageUnavailableError:
    """Returns the error for a caller whose identity (`callers`) differs from the service's (`own`).

    The error is UNAVAILABLE, because no client changes anything in response to that status.
    """
    served = (
        "another database of this cluster than its caller, as in a rehearsal or after a rebuild"
        if cluster_of(own) == cluster_of(callers)
        else "another cluster than its caller"
    )
    return RemoteStorageUnavailableError(
        f"the {service} serves {served}; correct the caller's address of it, or the metadata endpoints of one of them",
        reason=ErrorReason.CLUSTER_MISMATCH,
    )
