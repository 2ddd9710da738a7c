"""Finds the brokers of Apache Kafka that differ from the rest in a way that costs records once they lead."""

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
_MOVE: Final = "follow the steps in deploy/kafka/README.md"


def unsafe_brokers(cluster: ApacheCluster) -> dict[int, Finding]:
    """Returns a finding for each running broker that cannot take over tiered partitions. It takes `--bootstrap`."""
    tiered = [topic for topic in cluster.topics if topic.is_tiered and not topic.is_gone]
    if not tiered or not cluster.configs:
        return {}
    held = defaultdict(list)
    for topic in tiered:
        for broker_id in topic.replicas:
            held[broker_id].append(topic)
    found = {key: _unsafe(cluster, key, held[key]) for key in sorted(cluster.configs)}
    return {broker_id: finding for broker_id, finding in found.items() if finding}


def disputed_defaults(cluster: ApacheCluster) -> Iterator[Finding]:
    """Yields a finding for each default that deletes records, if the replicas of a tiered topic
    rely on it and disagree.
    """
    defaults = {key: _defaults(configs) for key, configs in sorted(cluster.configs.items())}
    for key in ("retention.ms", "retention.bytes", "cleanup.policy"):
        values = {broker_id: own[key] for broker_id, own in defaults.items()}
        if len(set(values.values())) < 2:
            continue
        topics = [
            topic
            for topic in cluster.topics
            if topic.is_tiered and topic.settings is not None and key not in topic.info.configs
            if len({values[broker_id] for broker_id in topic.replicas & values.keys()}) > 1
        ]
        if topics:
            brokers = defaultdict(list)
            for broker_id, value in values.items():
                brokers[value].append(str(broker_id))
            stated = "; ".join(f"{value} on {', '.join(ids)}" for value, ids in brokers.items())
            yield FindingCode.DEFAULTS_DISPUTED.found(
                f"log.{key}",
                f"the brokers of Apache Kafka cluster {cluster.cluster_id} disagree on the default of {key} ({stated}),"
                f" and each leader applies its own to {counted(len(topics), 'tiered topic')}, such as {topics[0].name}",
                f"set {key} on those topics with kafka-configs.sh, or give all brokers the same default",
            )


def _unsafe(cluster: ApacheCluster, broker_id: int, held: Sequence[ApacheTopic]) -> Finding | None:
    configs, name = cluster.configs[broker_id], broker_name(cluster.cluster_id, broker_id)
    if not managers.is_tiering_on(configs):
        cause = f"tiering is off on {name}"
        repair = f"give it the tiering section of the other brokers, with `{managers.ENABLE}=true`"
        if held:
            return _losing(cluster, broker_id, held, cause, repair)
        finding = FindingCode.BROKER_CANNOT_TIER.found(
            name, f"{cause}, which has no tiered replica yet", f"before it gets one, {repair}"
        )
        return replace(finding, severity=Severity.WARNING)
    # A move changes the metadata manager while copying is off.
    copied = [topic for topic in held if not topic.is_copy_disabled]
    if copied and managers.has_other_metadata_manager(configs) and cluster.brokers_on_service:
        cause = (
            f"{name} has another metadata manager than broker {min(cluster.brokers_on_service)}, "
            "while copying is on"
        )
        repair = f"give all brokers the same `{managers.METADATA_MANAGER}`; to change it, {_MOVE}"
        return _losing(cluster, broker_id, copied, cause, repair)
    writers = [key for key, other in cluster.configs.items() if managers.copies_to_aquifer(other)]
    if held and writers and configs.get(managers.STORAGE_MANAGER) != managers.OUR_STORAGE_MANAGER:
        return FindingCode.BROKER_CANNOT_TIER.found(
            name,
            (
                f"{name} has another storage manager than broker {min(writers)}, so neither can "
                "read the segments that the other copies"
            ),
            (
                "stop it before it leads, and give all brokers the same "
                f"`{managers.STORAGE_MANAGER}`; to change it, {_MOVE}"
            ),
            _partitions(held, broker_id),
        )
    return None


def _losing(
    cluster: ApacheCluster, broker_id: int, held: Sequence[ApacheTopic], cause: str, repair: str
) -> Finding:
    """Returns the finding for a broker that does not know the remote segments, and so moves the log start past them."""
    partitions = _partitions(held, broker_id)
    led = [
        (topic.name, info.partition)
        for topic in held
        for info in topic.info.partitions
        if info.leader == broker_id
    ]
    name = (led or partitions)[0][0]
    options = f"--as {shell_word(name[:240] + '-restored')}"
    return FindingCode.BROKER_CANNOT_TIER.found(
        broker_name(cluster.cluster_id, broker_id),
        (
            f"{cause}. It has {counted(len(partitions), 'tiered replica')}, and as their leader "
            "gives up the records that are only in the bucket"
        )
        + (f"; it already leads {len(led):,}" if led else ""),
        f"stop it {'now' if led else 'before it leads'}, and {repair}. If it has led, Kafka "
        "deletes the segments below the new log start. "
        f"`aquifer trash list {shell_arguments(name)}` shows which of them the trash keeps, and "
        f"until when, and `aquifer trash restore {shell_arguments(name, options=options)}` gives "
        "them to a read replica",
        led or partitions,
    )


def _partitions(topics: Sequence[ApacheTopic], broker_id: int) -> list[tuple[str, int]]:
    return [
        (topic.name, info.partition)
        for topic in topics
        for info in topic.info.partitions
        if broker_id in info.replicas
    ]


def _defaults(configs: Mapping[str, str]) -> dict[str, str]:
    """Returns a broker's defaults under the names of the topic configs. Every negative limit means none."""
    stated_ms = (
        int(configs[key]) * unit_ms
        for unit, unit_ms in _RETENTION_UNITS_MS.items()
        if (key := f"log.retention.{unit}") in configs and configs[key]
    )
    return {
        "retention.ms": str(max(-1, next(stated_ms, -1))),
        "retention.bytes": str(max(-1, int(configs.get("log.retention.bytes") or -1))),
        "cleanup.policy": ",".join(sorted(configs.get("log.cleanup.policy", "").split(","))),
    }
