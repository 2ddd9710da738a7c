"""Finds the replicas that are down, and those that their callers cannot reach."""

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

    A broker with a disk is judged by its lease.
    """
    unneeded = ("broker",) if roster.has_nodes else ("broker", "manager", "coordinator")
    for replica in replicas:
        number = replica.name.removeprefix("broker ")
        is_stateless = number.isdecimal() and int(number) >= FIRST_ID
        if replica.service in unneeded and not is_stateless:
            continue
        is_coordinator = replica.service == "coordinator"
        code = FindingCode.COORDINATOR_IMPAIRED if is_coordinator else FindingCode.SERVICE_DOWN
        name = f"{replica.name} on {replica.host}"
        if replica.state == SILENT and not replica.is_replaced:
            needed = "PostgreSQL" if replica.service == "metadata" else "the metadata service"
            finding = (FindingCode.BROKER_DOWN if is_stateless else code).found(
                replica.name,
                (
                    f"{name} has not reported for {as_duration(replica.reported_ago_ms)}, so it "
                    f"is down or cannot reach {needed}"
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

    `resolved` has the addresses of their names.
    """
    running = Counter(replica.service for replica in replicas if not replica.is_gone)
    # Callers need a moment to notice that a replica is back.
    new = {replica.name for replica, age_ms in roster.processes.values() if age_ms < SILENT_MS}
    causes, effects = defaultdict[str, dict[str, str]](dict), dict[str, str]()
    for caller in callers:
        lost = dict[str, Callee]()
        for callee in caller.unreachable:
            service, address, _ = callee
            known = replica_at(replicas, service, address, resolved[address], caller.host)
            if known is None:
                lost[f"{service} at {address}"] = callee
            elif not known.is_gone and known.name not in new:
                lost[known.name] = callee
        counts = Counter(callee.service for callee in lost.values())
        for name, (service, address, cause) in lost.items():
            causes[name][caller.name] = cause
            if service == "coordinator" and address in roster.owners:
                effects[name] = ", which owns a shard"
            # Whoever reports has reached a metadata replica.
            elif service in ("storage", "manager") and counts[service] >= running[service] > 0:
                effects.setdefault(name, f", and {caller.name} reaches no other")
    for name, by_caller in sorted(causes.items()):
        names = list(by_caller)
        finding = FindingCode.PEER_UNREACHABLE.found(
            name,
            f"{first_names(names)} cannot reach {name}{effects.get(name, '')}: {by_caller[names[0]]}",
            "check the network and the firewalls between them",
        )
        yield replace(finding, severity=Severity.ERROR) if name in effects else finding
