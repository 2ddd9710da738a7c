"""Decides whether this broker keeps or deletes its log of a partition that exists.

No other code in this package decides to delete a log. The log of a deleted topic goes to the
broker's trash instead, and a log that is not assigned here when the broker starts is only renamed.
"""

from enum import Enum, auto

from aquifer_broker.hosting.partition import LogKind


class LogFate(Enum):
    """What happens to this broker's log of a partition.

    Attributes:
        KEEP: The log stays, or is opened if there is none.
        REPLACE: The log is deleted, and one of the required kind is opened.
        DELETE: The log is deleted if there is one, and none is opened.
    """

    KEEP = auto()
    REPLACE = auto()
    DELETE = auto()


def fate_of_log(
    *, held: LogKind | None, required: LogKind, is_assigned: bool, is_demanded: bool
) -> LogFate:
    """Decides whether a log is kept, replaced or deleted.

    The arguments must come from the current cluster view.

    Deleting a log loses no records. Only a replica has a log on disk, and that log is deleted in
    two cases. If the partition is no longer assigned here, other replicas have its records. If the
    topic requires another kind of log, its conversion has ended, so all records of the log are
    tiered. Every other kind of log is a *tail* in memory, whose records are all in the bucket.

    Args:
        held: The kind of the log that this broker has open, if there is one.
        required: The kind of log that the topic's configs require.
        is_assigned: This broker is among the partition's replicas.
        is_demanded: A request waits for a tail of the partition on this broker.
    """
    # Any broker may serve readers from a tail. So a tail that is demanded or already open stays
    # without an assignment, and the component that fills it discards it once it is idle.
    needs_tail = required is not LogKind.REPLICA and (is_demanded or held is required)
    if not (is_assigned or needs_tail):
        return LogFate.DELETE
    return LogFate.KEEP if held in (None, required) else LogFate.REPLACE
