"""Finds the brokers of Apache Kafka whose settings would lose tiered records once they lead.

`cluster.configs` has each live broker's configs by id, and is filled only for the cluster at
`--bootstrap`. A broker's *managers* are its RemoteStorageManager and RemoteLogMetadataManager.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.text.escaping import shell_arguments, shell_word
from aquifer_rpc.kafka_reports import broker_name

from aquifer_admin.apache import managers
from aquifer_admin.apache.model import ApacheCluster, ApacheTopic
from aquifer_admin.output.values import counted

_RETENTION_UNITS_MS: Final = {"ms": 1, "minutes": 60_000, "hours": 3_600_000}
_MAX_RESTORED_PREFIX: Final = 240
"""With `-restored` appended, this is the 249 characters that a topic's name may have."""
_MOVE: Final = "follow the steps in deploy/kafka/README.md"


def unsafe_brokers(cluster: ApacheCluster) -> dict[int, Finding]:
    """Returns a finding for each running broker that cannot take over tiered partitions, by broker id.

    The result is empty unless the brokers' configs were read with `--bootstrap`.
    """
    tiered = [topic for topic in cluster.topics if topic.is_tiered and not topic.is_gone]
    if not tiered or not cluster.configs:
        return {}
    topics_by_broker = defaultdict(list)
    for topic in tiered:
        for broker_id in topic.replicas:
            topics_by_broker[broker_id].append(topic)
    found = {
        broker_id: _unsafe(cluster, broker_id, topics_by_broker[broker_id])
        for broker_id in sorted(cluster.configs)
    }
    return {broker_id: finding for broker_id, finding in found.items() if finding}


def disputed_defaults(cluster: ApacheCluster) -> Iterator[Finding]:
    """Yields a finding for each default of retention or cleanup policy on which brokers disagree.

    A disagreement counts only if a tiered topic does not set that config itself, and has replicas
    on brokers with different defaults.
    """
    defaults = {
        broker_id: _defaults(configs) for broker_id, configs in sorted(cluster.configs.items())
    }
    for key in ("retention.ms", "retention.bytes", "cleanup.policy"):
        values = {
            broker_id: broker_defaults[key] for broker_id, broker_defaults in defaults.items()
        }
        if len(set(values.values())) < 2:
            continue
        topics = []
        for topic in cluster.topics:
            uses_default = topic.settings is not None and key not in topic.info.configs
            if topic.is_tiered and uses_default:
                replica_values = {values[broker_id] for broker_id in topic.replicas & values.keys()}
                if len(replica_values) > 1:
                    topics.append(topic)
        if topics:
            brokers_by_value = defaultdict(list)
            for broker_id, value in values.items():
                brokers_by_value[value].append(str(broker_id))
            stated = "; ".join(
                f"{value} on {', '.join(ids)}" for value, ids in brokers_by_value.items()
            )
            yield FindingCode.DEFAULTS_DISPUTED.found(
                f"log.{key}",
                f"the brokers of Apache Kafka cluster {cluster.cluster_id} disagree on the default of {key} ({stated}),"
                f" and each leader applies its own to {counted(len(topics), 'tiered topic')}, such as {topics[0].name}",
                f"set {key} on those topics with kafka-configs.sh, or give all brokers the same default",
            )


def _unsafe(cluster: ApacheCluster, broker_id: int, held: Sequence[ApacheTopic]) -> Finding | None:
    """Returns a finding if a broker's tiering is off, or one of its managers differs from others'.

    `held` are the tiered topics of which the broker has a replica.
    """
    configs, name = cluster.configs[broker_id], broker_name(cluster.cluster_id, broker_id)
    if not managers.is_tiering_on(configs):
        cause = f"tiering is off on {name}"
        repair = f"give it the tiering section of the other brokers, with `{managers.ENABLE}=true`"
        if held:
            return _data_loss_finding(cluster, broker_id, held, cause, repair)
        finding = FindingCode.BROKER_CANNOT_TIER.found(
            name, f"{cause}, which has no tiered replica yet", f"before it gets one, {repair}"
        )
        return replace(finding, severity=Severity.WARNING)
    # Metadata managers may differ while copying is off, which is how a cluster changes them.
    copied = [topic for topic in held if not topic.is_copy_disabled]
    if copied and managers.has_other_metadata_manager(configs) and cluster.brokers_on_service:
        cause = (
            f"{name} has another metadata manager than broker {min(cluster.brokers_on_service)}, "
            "while copying is on"
        )
        repair = f"give all brokers the same `{managers.METADATA_MANAGER}`; to change it, {_MOVE}"
        return _data_loss_finding(cluster, broker_id, copied, cause, repair)
    brokers_copying_to_aquifer = [
        key for key, other in cluster.configs.items() if managers.copies_to_aquifer(other)
    ]
    has_other_storage_manager = (
        configs.get(managers.STORAGE_MANAGER) != managers.OUR_STORAGE_MANAGER
    )
    if held and has_other_storage_manager and brokers_copying_to_aquifer:
        return FindingCode.BROKER_CANNOT_TIER.found(
            name,
            (
                f"{name} has another storage manager than broker {min(brokers_copying_to_aquifer)}, so neither can "
                "read the segments that the other copies"
            ),
            (
                "stop it before it leads, and give all brokers the same "
                f"`{managers.STORAGE_MANAGER}`; to change it, {_MOVE}"
            ),
            _partitions(held, broker_id),
        )
    return None


def _data_loss_finding(
    cluster: ApacheCluster,
    broker_id: int,
    tiered_topics: Sequence[ApacheTopic],
    cause: str,
    repair: str,
) -> Finding:
    """Returns the finding for a broker that does not know the remote segments of `tiered_topics`.

    As their leader, it moves the log start past those segments, and their records are lost.
    `repair` is the clause that says how to correct the broker.
    """
    partitions = _partitions(tiered_topics, broker_id)
    led_partitions = [
        (topic.name, info.partition)
        for topic in tiered_topics
        for info in topic.info.partitions
        if info.leader == broker_id
    ]
    # The commands in the remedy name one topic, if possible a topic that the broker already leads.
    example_topic, _ = (led_partitions or partitions)[0]
    options = f"--as {shell_word(example_topic[:_MAX_RESTORED_PREFIX] + '-restored')}"
    return FindingCode.BROKER_CANNOT_TIER.found(
        broker_name(cluster.cluster_id, broker_id),
        (
            f"{cause}. It has {counted(len(partitions), 'tiered replica')}, and as their leader "
            "gives up the records that are only in the bucket"
        )
        + (f"; it already leads {len(led_partitions):,}" if led_partitions else ""),
        f"stop it {'now' if led_partitions else 'before it leads'}, and {repair}. If it has led, Kafka "
        "deletes the segments below the new log start. "
        f"`aquifer trash list {shell_arguments(example_topic)}` shows which of them the trash keeps, and "
        f"until when, and `aquifer trash restore {shell_arguments(example_topic, options=options)}` gives "
        "them to a read replica",
        led_partitions or partitions,
    )


def _partitions(topics: Sequence[ApacheTopic], broker_id: int) -> list[tuple[str, int]]:
    return [
        (topic.name, info.partition)
        for topic in topics
        for info in topic.info.partitions
        if broker_id in info.replicas
    ]


def _defaults(configs: Mapping[str, str]) -> dict[str, str]:
    """Returns a broker's defaults of retention and cleanup policy, by topic config, in comparable form.

    Of `log.retention.ms`, `.minutes` and `.hours`, the first that is set counts. Every negative
    limit means unlimited, and becomes -1.
    """
    retention_ms = -1
    for unit, unit_ms in _RETENTION_UNITS_MS.items():
        if text := configs.get(f"log.retention.{unit}"):
            retention_ms = int(text) * unit_ms
            break
    return {
        "retention.ms": str(max(-1, retention_ms)),
        "retention.bytes": str(max(-1, int(configs.get("log.retention.bytes") or -1))),
        "cleanup.policy": ",".join(sorted(configs.get("log.cleanup.policy", "").split(","))),
    }
