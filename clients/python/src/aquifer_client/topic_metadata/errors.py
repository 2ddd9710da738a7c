"""The errors of the topic-based manager, which fails rather than report a result that may be outdated."""

from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError


def not_ready(cause: str, *, transient: bool = True) -> RemoteStorageUnavailableError:
    """Returns the error for an unusable topic.

    A transient cause is retried until the call's deadline; any other needs an operator.
    """
    return RemoteStorageUnavailableError(
        f"the metadata topic is not ready: {cause}",
        reason=ErrorReason.NOT_READY,
        retry_after_ms=100 if transient else None,
    )


def records_lost(partition: int) -> RemoteStorageUnavailableError:
    """Returns the error for a partition that lacks its header record, or a record that this process has read."""
    return not_ready(
        f"the leader of its partition {partition} lacks committed records; if this persists,"
        " restore them with `aquifer metadata rebuild`",
        transient=False,
    )
