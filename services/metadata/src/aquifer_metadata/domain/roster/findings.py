"""Finds the service replicas that are down, and those that their callers cannot reach.

A `Replica` is a running instance of a service, as it last reported to the roster.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final

from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.health.roster import NOT_SERVING, SILENT, Callee, Replica, replica_at
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

from aquifer_metadata.domain.roster.attendance import SILENT_MS, Roster
from aquifer_metadata.domain.stateless import FIRST_ID

_MAX_NAMES: Final = 5


def first_names(names: Sequence[str]) -> str:
    """Lists a few processes, and counts the rest."""
    more = f" and {len(names) - _MAX_NAMES} more" if names[_MAX_NAMES:] else ""
    return ", ".join(names[:_MAX_NAMES]) + more


def down_findings(roster: Roster, replicas: Sequence[Replica]) -> Iterator[Finding]:
    """Yields a finding for each replica of a service that is silent or does not serve.

    Brokers with a disk are skipped, because their leases show whether they run. Managers and
    coordinators are skipped in a cluster without broker nodes, which does not need them. A silent
    stateless broker draws only a warning, and a silent replica with a successor draws nothing.
    """
    skipped_services = ("broker",) if roster.has_nodes else ("broker", "manager", "coordinator")
    for replica in replicas:
        broker_id_text = replica.name.removeprefix("broker ")
        # The ids of stateless brokers begin at `FIRST_ID`.
        is_stateless = broker_id_text.isdecimal() and int(broker_id_text) >= FIRST_ID
        if replica.service in skipped_services and not is_stateless:
            continue
        is_coordinator = replica.service == "coordinator"
        code = FindingCode.COORDINATOR_IMPAIRED if is_coordinator else FindingCode.SERVICE_DOWN
        name = f"{replica.name} on {replica.host}"
        if replica.state == SILENT and not replica.is_replaced:
            reports_to = "PostgreSQL" if replica.service == "metadata" else "the metadata service"
            finding = (FindingCode.BROKER_DOWN if is_stateless else code).found(
                replica.name,
                (
                    f"{name} has not reported for {as_duration(replica.reported_ago_ms)}, so it "
                    f"is down or cannot reach {reports_to}"
                ),
                (
                    "start it or another in its place. If it is gone for good, run "
                    f"`aquifer services forget {shell_arguments(replica.address)}`"
                ),
            )
            yield replace(finding, severity=Severity.WARNING) if is_stateless else finding
        elif replica.state == NOT_SERVING and not is_coordinator:
            yield code.found(replica.name, f"{name} does not serve", "see probe_failed in its log")


def path_findings(
    roster: Roster,
    replicas: Sequence[Replica],
    callers: Sequence[Replica],
    resolved: Mapping[str, Set[str]],
) -> Iterator[Finding]:
    """Yields one finding for each running or unknown replica that callers cannot reach.

    The finding is an error if the replica is a coordinator that owns a shard, or if a caller
    reaches no replica of the storage service or of the manager.

    Args:
        roster: The stored reports.
        replicas: The known replicas of all services.
        callers: The processes whose reports list the addresses that they cannot reach.
        resolved: For each of those addresses, the addresses to which its host name resolves.
    """
    running_counts = Counter(replica.service for replica in replicas if not replica.is_gone)
    # Callers need a moment to notice that a replica is back.
    just_started = {
        replica.name for replica, age_ms in roster.processes.values() if age_ms < SILENT_MS
    }
    # Name of an unreachable replica -> name of a caller -> that caller's error.
    causes = defaultdict[str, dict[str, str]](dict)
    # Name of an unreachable replica -> a clause that says why its finding is an error.
    effects = dict[str, str]()
    for caller in callers:
        unreachable_by_name = _unreachable_from(caller, replicas, resolved, just_started)
        unreachable_counts = Counter(callee.service for callee in unreachable_by_name.values())
        for name, (service, address, cause) in unreachable_by_name.items():
            causes[name][caller.name] = cause
            reaches_none = unreachable_counts[service] >= running_counts[service] > 0
            if service == "coordinator" and address in roster.owners:
                effects[name] = ", which owns a shard"
            # The metadata service is left out, because a caller that reports has reached it.
            elif service in ("storage", "manager") and reaches_none:
                effects.setdefault(name, f", and {caller.name} reaches no other")
    for name, by_caller in sorted(causes.items()):
        names = list(by_caller)
        finding = FindingCode.PEER_UNREACHABLE.found(
            name,
            f"{first_names(names)} cannot reach {name}{effects.get(name, '')}: {by_caller[names[0]]}",
            "check the network and the firewalls between them",
        )
        yield replace(finding, severity=Severity.ERROR) if name in effects else finding


def _unreachable_from(
    caller: Replica,
    replicas: Sequence[Replica],
    resolved: Mapping[str, Set[str]],
    just_started: Set[str],
) -> dict[str, Callee]:
    """Returns the callees that `caller` cannot reach, by the name of the replica at each address.

    An address that no known replica has is named by its service and the address. A replica that is
    gone or has just started is left out, because the network is not to blame.
    """
    unreachable_by_name = dict[str, Callee]()
    for callee in caller.unreachable:
        service, address, _ = callee
        known = replica_at(replicas, service, address, resolved[address], caller.host)
        if known is None:
            unreachable_by_name[f"{service} at {address}"] = callee
        elif not known.is_gone and known.name not in just_started:
            unreachable_by_name[known.name] = callee
    return unreachable_by_name
