"""Names the database that a process serves: its cluster, and the rebuild that it stems from."""

from typing import Final

from aquifer_core.cluster_metadata.database_position import REBUILD_REMEDY
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError

IDENTITY_HEADER: Final = "aquifer-cluster"
"""In the trailers of the metadata service, its database's identity. In a request, the identity that the caller has learned there."""

USER_AGENT: Final = "aquifer-rewrites"
"""In the user agent of every channel. Releases that do not know merged and compacted segments lack it."""

USED_STORE: Final = (
    "the database is empty, but its bucket and key prefix already hold a cluster. If that cluster's database was lost,"
    f" {REBUILD_REMEDY}. To start another cluster beside it, run `aquifer store share`"
)


def identity_of(cluster: str, rebuilt_at: int) -> str:
    """Takes a `cluster_digest`, and the position number of the last rebuild or 0."""
    return f"{cluster}-{rebuilt_at}"


def cluster_of(identity: str) -> str:
    """The `cluster_digest` in an identity."""
    return identity.partition("-")[0]


def mismatch(service: str, own: str, callers: str) -> RemoteStorageUnavailableError:
    """The refusal of a caller. It is unavailable, because every client treats that as a reason to change nothing."""
    other = (
        "another database of this cluster than its caller, as in a rehearsal or after a rebuild"
        if cluster_of(own) == cluster_of(callers)
        else "another cluster than its caller"
    )
    return RemoteStorageUnavailableError(
        f"the {service} serves {other}; correct the caller's address of it, or the metadata endpoints of one of them",
        reason=ErrorReason.CLUSTER_MISMATCH,
    )
