"""State machines of remote segments and partition deletions (KIP-405)."""

from enum import IntEnum


class RemoteLogSegmentState(IntEnum):
    """State of one copy; values are Kafka's.

    ::

        (none) -> COPY_SEGMENT_STARTED -> COPY_SEGMENT_FINISHED
                          |                        |
                          +---> DELETE_SEGMENT_STARTED -> DELETE_SEGMENT_FINISHED

    Every state may follow itself, so that a repeated write is harmless.

    A *copy* is one attempt to upload a segment, and each attempt has a new segment id. A manager or
    Apache Kafka records COPY_SEGMENT_STARTED before the upload, and COPY_SEGMENT_FINISHED once the
    store has all of the copy's objects. Readers see only finished copies. The two deletion states
    enclose the deletion of the objects in the same way, both for a finished copy that is no longer
    needed and for a copy that has failed or was abandoned.

    The store and the metadata cannot change in one transaction, so an upload or a deletion is
    recorded before it begins. After a crash, the metadata therefore shows which copies to clean up
    and which deletions to repeat. The cost is two metadata writes for each copy and for each
    deletion, and that an interrupted upload starts over under a new id. "Life of a segment" in
    docs/internals/architecture.md has the whole path.
    """

    COPY_SEGMENT_STARTED = 0
    COPY_SEGMENT_FINISHED = 1
    DELETE_SEGMENT_STARTED = 2
    DELETE_SEGMENT_FINISHED = 3


class RemotePartitionDeleteState(IntEnum):
    """State of the deletion of a partition's remote data; values are Kafka's.

    A partition without a state is not being deleted. The metadata service sets
    DELETE_PARTITION_MARKED because the partition's topic is deleted, or has disabled tiering with
    `remote.log.delete.on.disable`, and refuses new segments from then on. A manager records
    DELETE_PARTITION_STARTED before it deletes anything, and until then the mark can be taken back.
    The manager records DELETE_PARTITION_FINISHED once no segment is left and no upload can still
    write objects. A state may be repeated, but not skipped.

    The deletion is stored as a state so that any manager can finish it, even if the partition's
    brokers are gone. The cost is that tiering cannot be enabled again until the deletion has
    finished, which may have to wait until an interrupted copy counts as abandoned. See "Topic
    deletion is recorded in metadata" in docs/internals/decisions.md.
    """

    DELETE_PARTITION_MARKED = 0
    DELETE_PARTITION_STARTED = 1
    DELETE_PARTITION_FINISHED = 2


_S = RemoteLogSegmentState
_SEGMENT_TRANSITIONS: dict[RemoteLogSegmentState | None, frozenset[RemoteLogSegmentState]] = {
    None: frozenset({_S.COPY_SEGMENT_STARTED}),
    _S.COPY_SEGMENT_STARTED: frozenset(
        {_S.COPY_SEGMENT_STARTED, _S.COPY_SEGMENT_FINISHED, _S.DELETE_SEGMENT_STARTED}
    ),
    _S.COPY_SEGMENT_FINISHED: frozenset({_S.COPY_SEGMENT_FINISHED, _S.DELETE_SEGMENT_STARTED}),
    _S.DELETE_SEGMENT_STARTED: frozenset({_S.DELETE_SEGMENT_STARTED, _S.DELETE_SEGMENT_FINISHED}),
    _S.DELETE_SEGMENT_FINISHED: frozenset({_S.DELETE_SEGMENT_FINISHED}),
}


def is_valid_segment_transition(
    source: RemoteLogSegmentState | None, target: RemoteLogSegmentState
) -> bool:
    """Whether a segment in `source` (None: unknown yet) may move to `target`."""
    return target in _SEGMENT_TRANSITIONS[source]


def is_valid_partition_delete_transition(
    source: RemotePartitionDeleteState | None, target: RemotePartitionDeleteState
) -> bool:
    """Whether a partition deletion in `source` (None: not being deleted) may move to `target`."""
    if source is None:
        return target is RemotePartitionDeleteState.DELETE_PARTITION_MARKED
    return target - source in (0, 1)
