"""Scrubs an Apache Kafka topic: compares its segments in metadata with the store.

Kafka has no manager, and cannot be told to copy a segment again, so healing only removes unwanted
segments. A finding is a `TaskAction` whose action is `missing`, `corrupt` or `extra`. A topic
`is_left` if its cluster has stopped tiering it and has left its segments behind. `nodes` is the
snapshot of Aquifer's own broker nodes, and the asked cluster is the one at `--bootstrap`.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from aquifer.manager.v1.remote_log_manager_service_pb2 import TaskAction
from aquifer_core.errors import (
    CorruptDataError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.convert import (
    segment_metadata_from_pb,
    segment_metadata_to_pb,
    segment_update_to_pb,
)

from aquifer_admin.apache.asking import connect_to_apache, is_unknown_to_all
from aquifer_admin.apache.lookup import logs_of, unconfirmed_notices
from aquifer_admin.apache.model import Apache, ApacheLog, ApacheTopic
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.health.apache_kafka import audit_apache
from aquifer_admin.recovery.scrub_results import Scrubbed, ScrubOptions
from aquifer_admin.segments.each_segment import is_of_another_plugin
from aquifer_admin.segments.lookup import FINISHED, find_manifest
from aquifer_admin.segments.verification import Verified, verify_segments
from aquifer_admin.services.connection import Session
from aquifer_admin.services.in_turn import in_turn
from aquifer_admin.services.metadata import Snapshot

_DELETING: Final = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
_DELETED: Final = RemoteLogSegmentState.DELETE_SEGMENT_FINISHED
_REMOVE: Final = "remove"
_PARTITION_DELETED: Final = "PARTITION_DELETED"
_PROOF_MS: Final = 1_000
"""How long Kafka's confirmation that a topic is no longer tiered is trusted."""
_GIVE_UP: Final = "give up the records up to their last offset with kafka-delete-records.sh"


async def scrub_apache(
    session: Session,
    nodes: Snapshot,
    found: tuple[ApacheTopic, Apache],
    partition: int | None,
    options: ScrubOptions,
) -> Scrubbed:
    """Scrubs one partition or all, heals if requested, and audits the topic's offsets.

    `found` is the topic, with the view of the Apache Kafka clusters in which it was found.

    Raises:
        InvalidRequestError: `--accept-loss` was given, which applies only to broker nodes.
        PreconditionError: Healing needs a confirmation that the topic's own cluster has not given.
        AquiferError: Every partition failed.
    """
    topic, view = found
    if options.accept_loss:
        raise InvalidRequestError(
            "--accept-loss applies only to broker nodes; restore the objects of Apache Kafka's "
            f"lost segments, or {_GIVE_UP}"
        )
    asked = view.asked  # The cluster at `--bootstrap`, if any.
    # A topic's cluster id is empty if it is unknown.
    if options.heal and asked and topic.cluster_id not in ("", asked.cluster_id):
        raise PreconditionError(
            f"topic {topic.name!r} belongs to cluster {topic.cluster_id}, but --bootstrap leads to {asked.cluster_id};"
            " nothing was changed",
            reason=ErrorReason.CLUSTER_MISMATCH,
        )
    logs = logs_of(topic, partition)
    answers, failed = await in_turn(logs, lambda log: _scrub(session, topic, log, options))
    findings = [finding for answer in answers for finding in answer.findings]
    if options.heal:
        findings = await _heal(session, nodes, topic, findings)
    # The audit gets a view that has only the scrubbed partitions of this topic.
    audited_clusters = [
        replace(cluster, topics=[replace(topic, logs=logs)])
        for cluster in view.clusters
        if cluster.cluster_id == topic.cluster_id
    ]
    audit = await audit_apache(session, nodes, Apache(clusters=audited_clusters), topic.name)
    errors = [(log.where.partition, error) for log, error in failed]
    notices = [*view.failure_notices, *unconfirmed_notices([topic], nodes)]
    remedy = f"Restore the objects, or {_GIVE_UP}."
    # The remedy is less certain if the metadata service does not keep the topic's segments, or if
    # nothing confirms that it keeps them.
    if why_unknown := topic.why_segments_unknown:
        notices.append(
            f"Whether segments are missing or extra is unknown, because {why_unknown}. Only those in "
            "Aquifer's store were checked."
        )
        remedy = "Restore the objects, unless Kafka has another copy of their offsets or has deleted them."
    elif topic.is_unconfirmed:
        remedy = (
            "Repeat with --bootstrap, because Kafka may have deleted these segments on purpose. "
            f"If the findings stay: {remedy}"
        )
    return Scrubbed(
        findings=findings,
        errors=errors + [error for answer in answers for error in answer.errors],
        truncated=(),
        audit=audit.findings,
        other_plugin_segments=sum(answer.other_plugin_segments for answer in answers),
        lost_remedy=remedy,
        notices=notices,
    )


async def _scrub(
    session: Session, topic: ApacheTopic, log: ApacheLog, options: ScrubOptions
) -> Scrubbed:
    """Compares one partition's segments in metadata with those in the store, and changes nothing.

    If Kafka has stopped tiering the topic (`is_left`), all its segments in metadata are reported as
    removable, and none is verified.
    """
    where = log.where
    # The store is listed first, because a segment is in metadata before it has objects.
    prefix = f"{where.topic}-{where.topic_id}/{where.partition}/"
    manifests = [
        segment async for segment in session.storage.stored_segments(prefix, options.timeout_s)
    ]
    in_store = [manifest.metadata for manifest in manifests]
    if topic.why_segments_unknown:
        # The metadata service does not keep this topic's segments, so there is nothing to compare.
        return await _verify_stored(session, log, in_store, options)
    in_metadata = await session.metadata.segments(where)
    metadata_ids = {segment.segment_id.id for segment in in_metadata}
    findings = [
        await _extra(session, segment)
        for segment in in_store
        if segment.segment_id.id not in metadata_ids
    ]
    to_verify = [segment for segment in in_metadata if segment.state == FINISHED]
    if topic.is_left:
        to_verify = []
        findings += [_removable(segment, _PARTITION_DELETED) for segment in in_metadata]
    outcomes = await verify_segments(session, to_verify, lambda *_: None, shallow=options.shallow)
    findings += [await _damaged(session, result) for result in outcomes.results if result.findings]
    return Scrubbed(
        findings=[(where.partition, finding) for finding in findings if finding is not None],
        errors=[(where.partition, error) for _, error in outcomes.errors],
        truncated=(),
        other_plugin_segments=len(outcomes.of_another_plugin),
    )


async def _verify_stored(
    session: Session,
    log: ApacheLog,
    stored: Sequence[RemoteLogSegmentMetadata],
    options: ScrubOptions,
) -> Scrubbed:
    """Verifies the stored segments of a topic whose segments metadata does not keep.

    A segment whose manifest has vanished since the listing was deleted by Kafka, and is not
    reported.
    """
    outcomes = await verify_segments(session, stored, lambda *_: None, shallow=options.shallow)
    findings = [await _damaged(session, result) for result in outcomes.results if result.findings]
    number = log.where.partition
    return Scrubbed(
        findings=[(number, finding) for finding in findings if finding.action != "missing"],
        errors=[
            (number, error)
            for _, error in outcomes.errors
            if not isinstance(error, RemoteResourceNotFoundError)
        ],
        truncated=(),
    )


async def _damaged(session: Session, verified: Verified) -> TaskAction:
    """Returns the finding for a segment that failed verification: `missing` or `corrupt`."""
    first = verified.findings[0]
    action, reason = "corrupt", f"CHECKSUM_MISMATCH {first.part}"
    with suppress(CorruptDataError, PreconditionError):
        if await find_manifest(session, verified.segment) is None:
            action, reason = "missing", "NOT_IN_STORE"
    return _finding(verified.segment, action, reason, detail=first.message)


async def _extra(session: Session, segment: RemoteLogSegmentMetadata) -> TaskAction | None:
    """Returns the finding for a stored segment that metadata did not list.

    The segment is removable if metadata has recorded its deletion. Otherwise it may be the only
    copy of its records. Returns None if it was added to metadata, or deleted from the store,
    meanwhile.
    """
    events = await session.metadata.segment_history(segment.segment_id)
    if events and events[-1].to_state != _DELETED:
        return None
    with suppress(CorruptDataError):
        if await find_manifest(session, segment) is None:
            return None
    if events:
        return _removable(segment, "DELETED_IN_METADATA")
    return _finding(segment, "extra", "MAY_BE_THE_ONLY_COPY")


def _finding(
    segment: RemoteLogSegmentMetadata, action: str, reason: str, remedy: str = "", detail: str = ""
) -> TaskAction:
    """Builds a finding in the form in which a manager reports those of the broker nodes."""
    message = segment_metadata_to_pb(segment)
    return TaskAction(segment=message, action=action, reason=reason, remedy=remedy, detail=detail)


def _removable(segment: RemoteLogSegmentMetadata, reason: str) -> TaskAction:
    return _finding(segment, "extra", reason, remedy=_REMOVE)


async def _heal(
    session: Session,
    nodes: Snapshot,
    topic: ApacheTopic,
    findings: Sequence[tuple[int, TaskAction]],
) -> list[tuple[int, TaskAction]]:
    """Deletes the segment of each removable finding, and marks the finding as healed.

    Returns all findings, each with its partition number. The newest segment is deleted first, so
    that Kafka finds no hole if it tiers the topic again meanwhile. A segment that metadata still
    lists is deleted only if Kafka has confirmed within `_PROOF_MS` that the topic is not tiered.
    """
    confirmed_ms = None
    for _, finding in reversed(findings):
        if finding.remedy != _REMOVE:
            continue
        now_ms, segment = SystemClock().now_ms(), segment_metadata_from_pb(finding.segment)
        # The only other removable segments are those whose deletion metadata has already recorded.
        is_in_metadata = finding.reason == _PARTITION_DELETED
        # The confirmation is renewed if it is too old, or if the clock has gone back.
        if is_in_metadata and (confirmed_ms is None or not 0 <= now_ms - confirmed_ms < _PROOF_MS):
            await _require_unwanted(session, nodes, topic)
            confirmed_ms = SystemClock().now_ms()
        if is_in_metadata:
            if await is_of_another_plugin(session, segment):
                finding.detail = (
                    "another plugin wrote it; delete its objects from that plugin's bucket"
                )
            await _set_state(session, segment, _DELETING)
        await session.storage.delete_segment(segment)
        if is_in_metadata:
            await _set_state(session, segment, _DELETED)
        finding.healed = True
    return list(findings)


async def _require_unwanted(session: Session, nodes: Snapshot, topic: ApacheTopic) -> None:
    """Raises unless the topic's own cluster confirms that it is deleted or no longer tiered.

    The cluster at `--bootstrap` must be the topic's cluster, and must show the topic as left
    behind. If the topic is also deleted (`is_gone`), no live broker may know its id.
    """
    view = await read_apache(session, nodes, topic.name, logs=False)
    cluster_topics = (
        view.asked.topics if view.asked and view.asked.cluster_id == topic.cluster_id else ()
    )
    if left_topic := next(
        (other for other in cluster_topics if other.topic_id == topic.topic_id and other.is_left),
        None,
    ):
        async with connect_to_apache(session, nodes) as kafka:
            # This is a new connection, so its cluster id is checked again.
            is_topics_cluster = kafka is not None and kafka.cluster_id == topic.cluster_id
            if (
                kafka
                and is_topics_cluster
                and (not left_topic.is_gone or await is_unknown_to_all(kafka, topic.topic_id))
            ):
                return
    raise view.problem or PreconditionError(
        f"cluster {topic.cluster_id} has not confirmed that it no longer tiers topic {topic.topic_id}, so its segments"
        " stay; name its brokers with --bootstrap, as a user who may describe the topic",
        reason=ErrorReason.CLUSTER_MISMATCH,
    )


async def _set_state(
    session: Session, segment: RemoteLogSegmentMetadata, state: RemoteLogSegmentState
) -> None:
    update = RemoteLogSegmentMetadataUpdate(
        segment_id=segment.segment_id,
        event_timestamp_ms=SystemClock().now_ms(),
        custom_metadata=segment.custom_metadata,
        state=state,
        broker_id=segment.broker_id,
        reason="scrub: no longer tiered",
    )
    await session.metadata.update_remote_log_segment_metadata(update=segment_update_to_pb(update))
