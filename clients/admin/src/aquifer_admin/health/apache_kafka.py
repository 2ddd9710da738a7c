"""Checks that Apache Kafka's brokers run, and that every offset they have tiered is in a segment.

Aquifer's plugin on each broker *reports* to the metadata service; a broker that does not is
*silent*. The cluster at `--bootstrap` is also *asked*, through Kafka's admin API. A parameter
`nodes` is the metadata of Aquifer's own broker nodes.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.gaps import merged, without
from aquifer_core.health.audit import ranges_text
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.text.escaping import shell_arguments, shell_word
from aquifer_rpc import kafka_reports as reports

from aquifer_admin.apache.managers import METADATA_MANAGER, OUR_METADATA_MANAGER
from aquifer_admin.apache.model import Apache, ApacheCluster, ApacheLog, ApacheTopic
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.cluster.lookup import has_broker_nodes
from aquifer_admin.health.audit import Audit
from aquifer_admin.health.differing_brokers import disputed_defaults, unsafe_brokers
from aquifer_admin.health.early_deletions import early_deletion_findings
from aquifer_admin.health.kafka_faults import fault_findings
from aquifer_admin.health.replicas import replica_findings, unhealthy_partitions
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

_LISTING_S: Final = 300.0
_CHECK: Final = "run `aquifer kafka check --bootstrap HOST:PORT`"


def apache_findings(apache: Apache, nodes: Snapshot) -> Iterator[Finding]:
    """Yields the findings about the brokers, topics and replicas of all Apache Kafka clusters.

    The audit of offsets, and failing or overdue tasks, are checked elsewhere.
    """
    if apache.problem:
        finding = FindingCode.CHECK_FAILED.found(
            "Apache Kafka", f"the cluster at --bootstrap: {apache.problem.message}", ""
        )
        # Unless Apache Kafka is known to be in use, `--bootstrap` may be meant for the broker
        # nodes. Those are checked without it, so the failure is only a warning.
        has_reports = any(cluster.reports for cluster in apache.clusters)
        is_needed = has_reports or not has_broker_nodes(nodes)
        yield finding if is_needed else replace(finding, severity=Severity.WARNING)
    for cluster in apache.clusters:
        yield from _broker_findings(cluster)
        yield from disputed_defaults(cluster)
        yield from fault_findings(cluster)
        yield from _topic_findings(cluster)
        if cluster.is_asked:
            # The ISR is known only for the topics that Kafka has described, which have settings.
            described = tuple(topic.info for topic in cluster.topics if topic.settings is not None)
            yield from replica_findings(unhealthy_partitions(Snapshot(version=0, topics=described)))
        elif cluster.reports and not apache.problem:
            yield FindingCode.CHECK_SKIPPED.found(
                "Apache Kafka",
                f"Apache Kafka cluster {cluster.cluster_id} is known only from its plugins' reports, so these"
                " were not checked: brokers that cannot tier, segments that were deleted early, in-sync"
                " replicas, and settings",
                "pass --bootstrap with one of its brokers, or set AQUIFER_ADMIN_BOOTSTRAP",
            )


async def audit_apache(
    session: Session, nodes: Snapshot, apache: Apache, topic: str | None = None
) -> Audit:
    """Audits Apache Kafka's tiered partitions, of all topics or of `topic`.

    It finds the offsets below a leader's local log start that no finished segment has, and segments
    that were deleted within their retention.

    Raises:
        AquiferError: the metadata service failed.
    """
    logs = _audited(apache)
    if not logs:
        return Audit()
    pages = await session.metadata.list_stored_offsets.within(_LISTING_S)(topic=topic or "")
    runs = {
        (row.topic_id_partition.topic_id, row.topic_id_partition.partition): row.segment_runs
        for page in pages
        for row in page.partitions
    }
    # The ranges of offsets that no segment has, by topic id and partition.
    holes = {
        key: _holes(is_asked, log, list(runs.get(key, ()))) for key, (is_asked, log) in logs.items()
    }
    if any(holes.values()) and apache.asked:
        # Retention may have advanced a log start since it was read, so the starts are read again.
        reread_logs = _audited(await read_apache(session, nodes, topic))
        for key, (_, log) in reread_logs.items():
            if log.offsets and holes.get(key):
                holes[key] = without(holes[key], [range(log.offsets.log_start_offset)])
    findings = [
        reports.gap_finding(log.where.topic, log.where.partition, ranges_text(holes[key]))
        for key, (_, log) in logs.items()
        if holes[key]
    ]
    findings += await early_deletion_findings(session.metadata, apache)
    return Audit(findings=findings, partitions=len(logs), age_ms=0)


def _audited(apache: Apache) -> dict[tuple[str, int], tuple[bool, ApacheLog]]:
    """Returns the tiered logs that can be audited, by topic id and partition.

    A log can be audited if its offsets are known, and the metadata service keeps its segments. Each
    value is (is_asked, log). If `is_asked` is false, Kafka was not asked about the topic, and the
    log's offsets are from the plugin's last report.
    """
    return {
        (topic.topic_id, log.where.partition): (topic.settings is not None, log)
        for cluster in apache.clusters
        for topic in cluster.topics
        for log in topic.logs
        if topic.is_tiered and log.offsets and cluster.uses_metadata_service(log)
    }


def _holes(is_asked: bool, log: ApacheLog, runs: Sequence[int]) -> list[range]:
    """Returns the offsets between a log's start and its local start that no remote segment has.

    A gap that the leader's plugin has reported is included. `is_asked` says that the log's offsets
    are Kafka's own answer. `runs` is a flat list of triples: the leader epoch, start offset and end
    offset of each run of adjacent segments.
    """
    assert log.offsets is not None
    starts, ends = runs[1::3], runs[2::3]
    segments = list(map(range, starts, ends, strict=True))
    start, end = log.offsets.log_start_offset, log.offsets.local_log_start_offset
    if not is_asked:
        # The oldest segments may have expired since the report, so the offsets before the first
        # segment are not checked here. The plugin itself reports a real gap at the log start.
        start = max(start, min(starts, default=end))
    reported_gaps = reports.reported_gaps(log.reported) if log.reported else []
    return merged([*without([range(start, end)], segments), *reported_gaps])


def _broker_findings(cluster: ApacheCluster) -> Iterator[Finding]:
    """Yields the findings about a cluster's brokers: unsafe settings, plugin faults, silence, outage."""
    by_id = {broker.report.broker_id: broker for broker in cluster.reports}
    unsafe = unsafe_brokers(cluster)
    yield from unsafe.values()
    for broker in cluster.brokers:
        name = reports.broker_name(cluster.cluster_id, broker.broker_id)
        reported = by_id.get(broker.broker_id)  # Its last report, which may be old.
        is_reporting = reported is not None and reports.is_reporting(reported)
        if reported and is_reporting:
            yield from reports.plugin_findings(reported)
        if broker.alive:
            # A broker with unsafe settings already has a finding.
            if not is_reporting and broker.broker_id not in unsafe:
                yield _silence(cluster, broker.broker_id, has_reported=reported is not None)
        elif reported and not is_reporting:
            # Unless Kafka was asked, only the missing reports suggest that the broker is down.
            yield reports.silence_finding(reported, may_run=not cluster.is_asked)
        else:
            yield FindingCode.BROKER_DOWN.found(
                name,
                f"{name} is down",
                "start it, or move its replicas with kafka-reassign-partitions.sh",
            )


def _silence(cluster: ApacheCluster, broker_id: int, *, has_reported: bool) -> Finding:
    """Returns the finding for a broker that runs, but does not report to the metadata service.

    The finding is an error if the broker has reported before. It is also an error if the broker has
    tiered replicas and its configs are unknown, while other brokers use Aquifer's metadata manager.
    Its tiering might then be off, which loses records. Otherwise the finding is a warning.
    """
    name = reports.broker_name(cluster.cluster_id, broker_id)
    manager = cluster.configs.get(broker_id, {}).get(METADATA_MANAGER, OUR_METADATA_MANAGER)
    cause, remedy = f"{name} runs, but does not report to this metadata service", _CHECK
    if manager != OUR_METADATA_MANAGER:
        cause = f"{name} does not use Aquifer's metadata manager"
        if has_reported:
            remedy = (
                "if its segment metadata was exported, as in deploy/kafka/README.md, run "
                f"`aquifer kafka forget {shell_arguments(cluster.cluster_id)}`"
            )
    finding = FindingCode.PLUGIN_SILENT.found(
        name, f"{cause}, so its lag and failing copies are unknown", remedy
    )
    may_lose_tiered_records = (
        broker_id not in cluster.configs
        and cluster.brokers_on_service
        and any(topic.is_tiered and broker_id in topic.replicas for topic in cluster.topics)
    )
    if may_lose_tiered_records:
        remedy = (
            f"if its tiering is off, it gives up tiered records as soon as it leads; {_CHECK} as "
            "a user who may describe its configs"
        )
        return replace(finding, remedy=remedy)
    return finding if has_reported else replace(finding, severity=Severity.WARNING)


def _topic_findings(cluster: ApacheCluster) -> Iterator[Finding]:
    """Yields findings for topics whose copying is off, and for segments that Kafka has left behind.

    Segments are left behind (`is_left`) if Kafka has stopped tiering their topic, or if the topic
    was restored from the trash only for read replicas.
    """
    if paused := [topic for topic in cluster.topics if topic.is_copy_disabled]:
        yield FindingCode.TIERING_PAUSED.found(
            "tiering",
            f"copying is off for {counted(len(paused), 'topic')} of Apache Kafka, such as {paused[0].name}",
            "their local logs grow until you set remote.log.copy.disable=false with kafka-configs.sh",
            ((topic.name, log.where.partition) for topic in paused for log in topic.logs),
        )
    for topic in cluster.topics:
        if topic.is_left:
            yield _left_segments_finding(cluster, topic)


def _left_segments_finding(cluster: ApacheCluster, topic: ApacheTopic) -> Finding:
    """Returns the finding for a topic whose remote segments Kafka will never delete."""
    if not topic.is_restored:
        cause = (
            f"Apache Kafka cluster {cluster.cluster_id} no longer tiers topic {topic.name}, "
            "but it still has segments"
        )
        remedy_prefix = ""
    elif any(other.name == topic.name and not other.is_left for other in cluster.topics):
        # A live topic of the same name hides the restored one.
        cause = (
            f"read replicas serve Apache Kafka's topic {topic.name} in place of the "
            "one that was restored from the trash"
        )
        remedy_prefix = "to restore its segments again under another name, first "
    else:
        cause = (
            f"topic {topic.name} was restored from the trash for read replicas, and its "
            "segments never expire"
        )
        remedy_prefix = "once they are read, "
    options = f"--topic-id={shell_word(topic.topic_id)} --heal --bootstrap HOST:PORT"
    return FindingCode.SEGMENTS_LEFT.found(
        topic.name,
        cause,
        f"{remedy_prefix}delete them with `aquifer scrub {shell_arguments(topic.name, options=options)}`",
    )
