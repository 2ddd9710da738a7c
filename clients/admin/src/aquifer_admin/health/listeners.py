"""Finds the broker nodes that clients cannot use as they use the others."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo, TopicInfo
from aquifer_core.cluster_metadata.zones import serving
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.health.offers import Kind, lacks, offers_of
from aquifer_core.upgrade.level import ClusterLevel

from aquifer_admin.health.processes import BrokerState
from aquifer_admin.output.values import counted

_REMEDY: Final = (
    "correct its file and restart it; users and certificates need no restart."
    " If you are changing all brokers, go on with the rolling restart"
)
# Of the other kinds, only a broker itself knows whether it honours them.
_PLAIN_KINDS: Final = (Kind.LISTENER, Kind.PROTOCOL, Kind.MECHANISM, Kind.VALID, Kind.USERS)


def difference_findings(
    brokers: Sequence[BrokerInfo], topics: Sequence[TopicInfo]
) -> Iterator[Finding]:
    """Yields a finding for each running broker that says that it differs, or serves without what
    half of the brokers offer.
    """
    live = [broker for broker in brokers if broker.alive]
    working = {broker.broker_id for broker in serving(live, coordinated=False)}
    stated = {
        broker.broker_id: {offer for offer in offers_of(broker) if offer.kind in _PLAIN_KINDS}
        for broker in live
        if not broker.differences and ClusterLevel.known(broker.level).states_offers
    }
    counts = Counter(offer for offers in stated.values() for offer in offers)
    usual = {offer for offer, count in counts.items() if 2 * count >= len(stated)}
    for broker in live:
        missing = usual - stated.get(broker.broker_id, usual)
        if differences := broker.differences or lacks(missing):
            is_working = broker.broker_id in working
            yield _difference(broker.broker_id, differences, topics, is_working=is_working)


def _difference(
    broker_id: int, differences: Sequence[str], topics: Sequence[TopicInfo], *, is_working: bool
) -> Finding:
    name = f"broker {broker_id}"
    cause = f"{name} differs from the other brokers: {'; '.join(differences)}."
    if is_working:
        effect = "It serves, so clients that rely on that cannot use its partitions and groups"
        return FindingCode.BROKER_DIFFERS.found(name, f"{cause} {effect}", _REMEDY)
    led = [
        (topic.name, info.partition)
        for topic in topics
        for info in topic.partitions
        if info.leader == broker_id
    ]
    if not led:
        effect = "It takes no partitions or groups"
        return FindingCode.BROKER_DIFFERS.found(name, f"{cause} {effect}", _REMEDY)
    effect = f"It still leads {counted(len(led), 'partition')} that no other broker can take"
    finding = FindingCode.BROKER_DIFFERS.found(name, f"{cause} {effect}", _REMEDY, led)
    return replace(finding, severity=Severity.ERROR)


def address_findings(
    brokers: Sequence[BrokerInfo], rows: Sequence[BrokerState]
) -> Iterator[Finding]:
    """Yields a finding for each broker that answers, but not at an address where others do, or only
    on its port for brokers.

    An address that works for no broker may be meant for another network.
    """
    errors = {
        row.broker_id: row.listener_errors for row in rows if row.alive and row.kafka_reachable
    }
    working = {name for own in errors.values() for name, error in own.items() if error is None}
    for broker in brokers:
        own = errors.get(broker.broker_id, {})
        failed = [
            f"listener {name} at {error}"
            for name, error in own.items()
            if error and (name in working or all(own.values()))
        ]
        if failed and not broker.differences:
            yield FindingCode.BROKER_DIFFERS.found(
                f"broker {broker.broker_id}",
                f"broker {broker.broker_id} runs, but takes no connection from here on {'; '.join(failed)}",
                "check its advertised.listeners, and the network that leads there",
            )
