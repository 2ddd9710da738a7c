"""Converts descriptions of brokers' local logs to and from the messages of `aquifer.broker.v1`."""

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log import local_log

from aquifer_rpc.convert.partition import lineage_to_pb, tip_from_pb, tip_to_pb


def log_query_to_pb(query: local_log.LogQuery) -> pb.DescribeLog:
    return pb.DescribeLog(
        topic_id_partition=tip_to_pb(query.topic_id_partition),
        segments_from_offset=query.segments_from_offset,
        max_segments=query.max_segments,
        preview_retention=query.preview_retention,
        catch_up=query.catch_up,
    )


def log_query_from_pb(message: pb.DescribeLog) -> local_log.LogQuery:
    return local_log.LogQuery(
        topic_id_partition=tip_from_pb(message.topic_id_partition),
        segments_from_offset=message.segments_from_offset,
        max_segments=message.max_segments,
        preview_retention=message.preview_retention,
        catch_up=message.catch_up,
    )


def log_description_to_pb(
    tip: TopicIdPartition, log: local_log.LogDescription | None
) -> pb.LogDescription:
    """Converts a log's description. `log` is None if the broker does not host the log."""
    if log is None:
        return pb.LogDescription(topic_id_partition=tip_to_pb(tip), missing=True)
    preview = log.retention_preview
    return pb.LogDescription(
        topic_id_partition=tip_to_pb(tip),
        leader=log.leader,
        leader_epoch=log.leader_epoch,
        log_start_offset=log.log_start_offset,
        local_log_start_offset=log.local_log_start_offset,
        last_stable_offset=log.last_stable_offset,
        high_watermark=log.high_watermark,
        log_end_offset=log.log_end_offset,
        highest_remote_offset=log.highest_remote_offset,
        leader_epochs=lineage_to_pb(log.lineage()),
        segments=[
            pb.RolledSegment(
                base_offset=segment.base_offset,
                end_offset=segment.end_offset,
                size_bytes=segment.size_bytes,
                max_timestamp_ms=segment.max_timestamp_ms,
                has_aborted_transactions=segment.has_aborted_transactions,
            )
            for segment in log.segments
        ],
        local_only_bytes=log.local_only_bytes,
        local_bytes=log.local_bytes,
        local_segments=log.local_segments,
        retention_preview=None if preview is None else pb.RetentionPreview(**preview._asdict()),
        active_segment=_active_to_pb(log.active_segment) if log.active_segment else None,
        released_offset=log.released_offset,
        layout=log.layout,
        deleted_from_offset=log.deleted_from_offset,
    )


def log_description_from_pb(log: pb.LogDescription) -> local_log.LogDescription | None:
    """Converts a log's description, or returns None if the broker does not host the log.

    The retention preview is left out, because only the CLI reads it.
    """
    if log.missing:
        return None
    return local_log.LogDescription(
        topic_id_partition=tip_from_pb(log.topic_id_partition),
        released_offset=log.released_offset,
        layout=log.layout,
        deleted_from_offset=log.deleted_from_offset
        if log.HasField("deleted_from_offset")
        else None,
        leader=log.leader,
        leader_epoch=log.leader_epoch,
        log_start_offset=log.log_start_offset,
        local_log_start_offset=log.local_log_start_offset,
        last_stable_offset=log.last_stable_offset,
        high_watermark=log.high_watermark,
        log_end_offset=log.log_end_offset,
        highest_remote_offset=log.highest_remote_offset,
        leader_epochs=tuple(
            LeaderEpochEntry(entry.epoch, entry.start_offset) for entry in log.leader_epochs
        ),
        segments=tuple(
            local_log.RolledSegment(
                base_offset=segment.base_offset,
                end_offset=segment.end_offset,
                size_bytes=segment.size_bytes,
                max_timestamp_ms=segment.max_timestamp_ms,
                has_aborted_transactions=segment.has_aborted_transactions,
            )
            for segment in log.segments
        ),
        local_only_bytes=log.local_only_bytes,
        local_bytes=log.local_bytes,
        local_segments=log.local_segments,
        active_segment=(
            _active_from_pb(log.active_segment) if log.HasField("active_segment") else None
        ),
    )


def log_changes_to_pb(page: local_log.LogChanges) -> pb.ListLogChangesResponse:
    changes = [
        pb.LogChange(
            topic_id_partition=tip_to_pb(change.topic_id_partition),
            layout=change.layout,
            last_stable_offset=change.last_stable_offset,
            log_end_offset=change.log_end_offset,
            local_only_bytes=change.local_only_bytes,
        )
        for change in page.changes
    ]
    return pb.ListLogChangesResponse(changes=changes, cursor=page.cursor, has_more=page.has_more)


def log_changes_from_pb(page: pb.ListLogChangesResponse) -> local_log.LogChanges:
    changes = tuple(
        local_log.LogChange(
            topic_id_partition=tip_from_pb(change.topic_id_partition),
            layout=change.layout,
            last_stable_offset=change.last_stable_offset,
            log_end_offset=change.log_end_offset,
            local_only_bytes=change.local_only_bytes,
        )
        for change in page.changes
    )
    return local_log.LogChanges(changes=changes, cursor=page.cursor, has_more=page.has_more)


def _active_to_pb(active: local_log.ActiveSegment) -> pb.ActiveSegment:
    return pb.ActiveSegment(
        size_bytes=active.size_bytes,
        max_bytes=active.max_bytes,
        roll_after_ms=active.roll_after_ms,
        idle_roll_at_ms=active.idle_roll_at_ms,
        max_timestamp_ms=active.max_timestamp_ms,
    )


def _active_from_pb(active: pb.ActiveSegment) -> local_log.ActiveSegment:
    return local_log.ActiveSegment(
        size_bytes=active.size_bytes,
        max_bytes=active.max_bytes,
        roll_after_ms=active.roll_after_ms,
        idle_roll_at_ms=active.idle_roll_at_ms if active.HasField("idle_roll_at_ms") else None,
        max_timestamp_ms=active.max_timestamp_ms,
    )
