"""Finds the broker nodes that clients cannot use as they use the others.

An *offer* is something that a broker provides to clients, such as a listener, a security protocol
or a SASL mechanism. A broker compares its offers with the others', and states its *differences*.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo, TopicInfo
from aquifer_core.cluster_metadata.zones import serving
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.health.offers import Kind, Offer, lacks, offers_of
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
    """Yields a finding for each running broker that differs from the others in its offers.

    Either the broker says so itself, or it lacks an offer that at least half of the brokers state.
    """
    live = [broker for broker in brokers if broker.alive]
    working = {broker.broker_id for broker in serving(live, coordinated=False)}
    # The comparison here omits the brokers that state their own differences, and those whose
    # release is too old to state its offers.
    offers_by_broker = {
        broker.broker_id: {offer for offer in offers_of(broker) if offer.kind in _PLAIN_KINDS}
        for broker in live
        if not broker.differences and ClusterLevel.known(broker.level).states_offers
    }
    counts = Counter(offer for offers in offers_by_broker.values() for offer in offers)
    usual_offers = {offer for offer, count in counts.items() if 2 * count >= len(offers_by_broker)}
    for broker in live:
        missing: set[Offer] = set()
        if broker.broker_id in offers_by_broker:
            missing = usual_offers - offers_by_broker[broker.broker_id]
        differences = broker.differences or lacks(missing)  # Clauses, one for each difference.
        if differences:
            is_working = broker.broker_id in working
            yield _difference(broker.broker_id, differences, topics, is_working=is_working)


def _difference(
    broker_id: int, differences: Sequence[str], topics: Sequence[TopicInfo], *, is_working: bool
) -> Finding:
    """Returns the finding for a broker that differs. `is_working` says that it still serves clients.

    It is an error if the broker has withdrawn, but still leads partitions.
    """
    name = f"broker {broker_id}"
    cause = f"{name} differs from the other brokers: {'; '.join(differences)}."
    if is_working:
        effect = "It serves, so clients that rely on that cannot use its partitions and groups"
        return FindingCode.BROKER_DIFFERS.found(name, f"{cause} {effect}", _REMEDY)
    led_partitions = [
        (topic.name, info.partition)
        for topic in topics
        for info in topic.partitions
        if info.leader == broker_id
    ]
    if not led_partitions:
        effect = "It takes no partitions or groups"
        return FindingCode.BROKER_DIFFERS.found(name, f"{cause} {effect}", _REMEDY)
    effect = (
        f"It still leads {counted(len(led_partitions), 'partition')} that no other broker can take"
    )
    finding = FindingCode.BROKER_DIFFERS.found(name, f"{cause} {effect}", _REMEDY, led_partitions)
    return replace(finding, severity=Severity.ERROR)


def address_findings(
    brokers: Sequence[BrokerInfo], rows: Sequence[BrokerState]
) -> Iterator[Finding]:
    """Yields a finding for each running broker with a client listener that cannot be reached from here.

    `rows` has the results of connecting to the brokers. A failed listener counts if the listener of
    that name works on another broker. Otherwise it may be meant for another network, so it counts
    only if all of the broker's client listeners fail.
    """
    errors = {
        row.broker_id: row.listener_errors for row in rows if row.alive and row.kafka_reachable
    }
    working_listeners = {
        name
        for listener_errors in errors.values()
        for name, error in listener_errors.items()
        if error is None
    }
    for broker in brokers:
        listener_errors = errors.get(broker.broker_id, {})
        have_all_failed = all(listener_errors.values())
        failed = [
            f"listener {name} at {error}"
            for name, error in listener_errors.items()
            if error and (name in working_listeners or have_all_failed)
        ]
        # A broker that states differences already has a finding from `difference_findings`.
        if failed and not broker.differences:
            yield FindingCode.BROKER_DIFFERS.found(
                f"broker {broker.broker_id}",
                f"broker {broker.broker_id} runs, but takes no connection from here on {'; '.join(failed)}",
                "check its advertised.listeners, and the network that leads there",
            )
