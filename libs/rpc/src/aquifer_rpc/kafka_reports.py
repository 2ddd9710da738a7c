"""Turns the reports of Apache Kafka's brokers into findings, for `aquifer status` and for gauges.

Aquifer's plugin in each broker reports periodically to the metadata service, which exports the
gauges. In a report, a replica has the field `led` only on the partition's leader.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

ReportedBroker = pb.ListKafkaBrokersResponse

SILENT_MS: Final = 20_000
"""A broker without a report for this long counts as down. It is four times the plugin's interval."""
_SLOW_LOAD_MS: Final = 60_000
_WATCH_FAILING_MS: Final = 10_000
"""Several times the backoff of the plugin's watch."""

COPY_QUOTA: Final = "remote.log.manager.copy.max.bytes.per.second"
COPIERS: Final = "remote.log.manager.copier.thread.pool.size"
_LIMIT_EFFECTS: Final = {
    "remote.log.reader.max.pending.tasks": (
        "has filled its queue of remote reads, and answers further ones with an unknown error"
    ),
    "remote.fetch.max.wait.ms": (
        "has given up fetches whose remote reads were late, because its reader threads or the "
        "store are too slow"
    ),
    "remote.log.index.file.cache.total.size.bytes": "downloads the same indexes again and again",
    "remote.log.manager.fetch.max.bytes.per.second": "has held back remote reads by its quota",
    COPY_QUOTA: "has held back copies by its quota",
    COPIERS: "has had all its threads for copies busy for half a minute",
    "rsm.config.aquifer.fetch.keep.bytes": (
        "reads more cold partitions than it can keep streams for, and transfers some bytes twice"
    ),
}


class Replica(NamedTuple):
    """A replica as its broker last reported it."""

    broker: ReportedBroker
    topic: pb.ReportedTopic
    state: pb.ReportedReplica

    @property
    def name(self) -> tuple[str, int]:
        """Topic and partition."""
        return self.topic.name, self.state.partition

    def failure(self, task: pb.KafkaTask.ValueType) -> pb.ReportedFailure | None:
        """The task's failures since its last success."""
        return next((failure for failure in self.state.failures if failure.task == task), None)


def is_reporting(broker: ReportedBroker) -> bool:
    """Whether the broker runs and reaches the metadata service."""
    return not broker.report.stopped and broker.age_ms < SILENT_MS


def replicas_of(broker: ReportedBroker) -> Iterator[Replica]:
    """Yields the replicas of all of a broker's tiered topics."""
    for topic in broker.report.topics:
        for state in topic.replicas:
            yield Replica(broker, topic, state)


def leaders_of(brokers: Sequence[ReportedBroker]) -> dict[tuple[str, int], Replica]:
    """Returns the leader replicas in one cluster's reports, by topic id and partition.

    While leadership moves, two brokers may report as leader. The newer leader epoch then wins, and
    for equal epochs the newer report.
    """
    claimed_leaders = (
        replica
        for broker in filter(is_reporting, brokers)
        for replica in replicas_of(broker)
        if replica.state.HasField("led")
    )
    oldest_first = sorted(
        claimed_leaders,
        key=lambda replica: (replica.state.led.leader_epoch, -replica.broker.age_ms),
    )
    # For each partition, a newer claim overwrites an older one.
    return {(replica.topic.topic_id, replica.state.partition): replica for replica in oldest_first}


def missed_brokers(brokers: Sequence[ReportedBroker]) -> list[ReportedBroker]:
    """Returns the brokers of one cluster that are not reporting, and whose absence matters.

    An absence matters if the broker's last report listed tiered topics, or if no broker of the
    cluster is reporting.
    """
    is_any_reporting = any(map(is_reporting, brokers))
    return [
        broker
        for broker in brokers
        if not is_reporting(broker) and (broker.report.topics or not is_any_reporting)
    ]


def broker_name(cluster_id: str, broker_id: int) -> str:
    """The subject of findings about a broker."""
    return f"broker {broker_id} of Apache Kafka cluster {cluster_id}"


def silence_finding(broker: ReportedBroker, *, may_run: bool = True) -> Finding:
    """Returns the finding for a broker that has stopped or is not reporting.

    A silent broker may still be running, with tiering turned off. The remedy warns of that if the
    broker had tiered topics. Pass `may_run=False` to omit the warning when Kafka itself says that
    the broker is down.
    """
    report, age = broker.report, as_duration(broker.age_ms)
    name = broker_name(report.cluster_id, report.broker_id)
    tiering_warning = (
        " If it runs without tiering, it gives up tiered records as soon as it leads, so check that first with"
        " `aquifer status --bootstrap HOST:PORT`."
        if report.topics and may_run
        else ""
    )
    return FindingCode.BROKER_DOWN.found(
        name,
        f"{name} stopped {age} ago" if report.stopped else f"{name} has not reported for {age}",
        f"start it, or check that it reaches the metadata service.{tiering_warning} If it is gone for good, run"
        f" `aquifer kafka forget {shell_arguments(report.cluster_id, report.broker_id)}`",
    )


def gap_finding(topic: str, partition: int, offsets: str) -> Finding:
    """Returns the finding for tiered offsets of a partition that are in no segment."""
    return FindingCode.OFFSETS_MISSING.found(
        f"{topic}-{partition}",
        f"offsets {offsets} of Apache Kafka's {topic}-{partition} are in no segment and not on the leader's disk",
        "run `aquifer metadata import --bootstrap-server HOST:PORT` if Kafka's metadata topic has them,"
        " or else check the database and run `aquifer metadata rebuild --segments-only`",
        [(topic, partition)],
    )


def refusal_findings(refusal: str) -> Iterator[Finding]:
    """Yields a finding if a metadata process refuses watches. `refusal` is its reason, or empty."""
    if refusal:
        cause = (
            "the metadata service refuses watches, so some partitions are neither copied nor read "
            f"from the bucket. {refusal}"
        )
        yield FindingCode.WATCH_FAILING.found("metadata", cause, "")


def reported_gaps(leader: Replica) -> list[range]:
    """Returns the first range of offsets that the plugin found missing, as a list of at most one."""
    log = leader.state.led
    return [range(log.gap_start_offset, log.gap_end_offset)] if log.gap_end_offset else []


def plugin_findings(broker: ReportedBroker) -> Iterator[Finding]:
    """Yields the findings for the problems in a running broker's report.

    Gaps and the failures of the leaders' tasks are not covered here.
    """
    report = broker.report
    name = broker_name(report.cluster_id, report.broker_id)
    for topic in report.topics:
        if owning_cluster := broker.other_owners.get(topic.topic_id):
            yield FindingCode.CLUSTER_MISMATCH.found(
                topic.name,
                f"topic {topic.name} of Apache Kafka cluster {report.cluster_id} has the id of a "
                f"topic of cluster {owning_cluster}, so nothing of it is copied or deleted",
                "give a copy of a cluster its own database and bucket. If it replaces the other cluster, run"
                f" `aquifer kafka forget {shell_arguments(owning_cluster)}`",
            )
    if report.watch_failing_ms > _WATCH_FAILING_MS:
        yield FindingCode.WATCH_FAILING.found(
            name,
            (
                f"{name} has not been able to watch its segment metadata for "
                f"{as_duration(report.watch_failing_ms)}: {report.watch_error}"
            ),
            "it keeps trying. Until then its copies fail, and it cannot read segments that it does not know yet",
        )
    for key in report.reached_limits:
        cause = f"{name} {_LIMIT_EFFECTS.get(key, 'has reached a limit')}"
        yield FindingCode.KAFKA_LIMIT.found(name, cause, f"unless that is intended, raise `{key}`")
    yield from _replica_findings(broker, name)
    if report.deletion_error:
        yield FindingCode.TIERING_FAILING.found(
            name,
            (
                f"{name} has yet to delete the segments of {report.pending_deletions} of its "
                f"former partitions: {report.deletion_error}"
            ),
            "it is retried, also after a restart",
        )


def _replica_findings(broker: ReportedBroker, name: str) -> Iterator[Finding]:
    """Yields findings for replicas that are slow to load their metadata, or cannot read a segment.

    `name` is the broker's name in the findings.
    """
    troubled = [
        replica
        for replica in replicas_of(broker)
        if replica.state.loading_ms or replica.state.failures
    ]
    slow_partitions = [
        replica.name for replica in troubled if replica.state.loading_ms > _SLOW_LOAD_MS
    ]
    if slow_partitions:
        yield FindingCode.PARTITION_NOT_LOADED.found(
            name,
            f"{name} cannot load the segment metadata of {len(slow_partitions)} of its partitions",
            "they are neither copied nor read from the bucket. The broker's log has the cause",
            slow_partitions,
        )
    for replica in troubled:
        if failure := replica.failure(pb.KAFKA_TASK_READ):
            topic_name, partition = replica.name
            yield FindingCode.OFFSETS_UNREADABLE.found(
                f"{topic_name}-{partition}",
                f"{name} cannot read a segment of {topic_name}-{partition}: {failure.error or failure.reason}",
                f"run `aquifer scrub {shell_arguments(topic_name, partition)}`",
                [replica.name],
            )
