"""Joins what the services' replicas report to the metadata service with the probes from here.

A *replica* here is one process of a service, and the *roster* is the metadata service's list of
them. A replica is *silent* if its reports have stopped without a shutdown. A `ServiceState` is the
result of probing a replica from this machine.
"""

import socket
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.health.roster import SILENT, STOPPED, Replica, replica_at
from aquifer_core.upgrade import previous_release
from aquifer_rpc.auth.exposure import is_exposed
from aquifer_rpc.convert.health import finding_from_pb, replica_from_pb
from aquifer_rpc.process.addresses import resolved

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import ServiceState, State, connect_error
from aquifer_admin.services.metadata import Metadata

_BUSIEST: Final = 3
_CONNECT_S: Final = 1.0
_ADDRESS_KEPT_MS: Final = 3_600_000
"""After this time, whatever listens at the address of a silent replica may well be another program."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Level:
    """The cluster level, the `latest` that the metadata service knows, and the processes `behind` that."""

    level: int
    latest: int
    behind: Sequence[str]

    @property
    def text(self) -> str:
        """The level for people. The findings name the processes that are behind."""
        return str(self.level) if self.level >= self.latest else f"{self.level} of {self.latest}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Roster:
    """The replicas that report to the metadata service, and that service's findings about them.

    Attributes:
        probed: The replicas that were also probed from here, each with the result.
        level: None if the metadata service could not be asked.
    """

    replicas: Sequence[Replica] = ()
    findings: Sequence[Finding] = ()
    probed: Sequence[tuple[Replica, ServiceState]] = ()
    level: Level | None = None

    @property
    def others(self) -> list[Replica]:
        """The replicas that no other table of `aquifer status` shows.

        Those are the replicas that were not probed and have not been stopped. Brokers and
        coordinators have their own tables, so of them only silent coordinators are included.
        """
        probed = {replica for replica, _ in self.probed}
        others = []
        for row in self.replicas:
            is_listed_coordinator = row.service == "coordinator" and row.state != SILENT
            is_in_other_table = row in probed or row.service == "broker" or is_listed_coordinator
            if not is_in_other_table and row.state != STOPPED:
                others.append(row)
        return others

    @property
    def has_bottleneck(self) -> bool:
        """Whether a stage of the cluster is slow, so that no client is to blame for falling behind."""
        return any(finding.code == FindingCode.BOTTLENECK for finding in self.findings)

    @property
    def load_text(self) -> str:
        """Says how busy the busiest processes are. It is empty if none has reported that."""
        running = [row for row in self.replicas if not row.is_gone and row.load.busy]
        running.sort(key=lambda row: -row.load.busy)
        shares = ", ".join(f"{row.name} ({row.load.busy:.0%})" for row in running[:_BUSIEST])
        return shares and f"The busiest processes of the last 15 s are: {shares}."

    def version_of(self, service: str, known_as: str) -> str | None:
        """Returns the release that the running replica with an address or name reports."""
        found = [replica for replica, row in self.probed if row.address == known_as]
        found += (row for row in self.replicas if known_as in (row.name, *row.addresses))
        running = (row for row in found if row.service == service and not row.is_gone)
        return next((row.version or None for row in running), None)

    def without_stopped(self, rows: Sequence[ServiceState]) -> list[ServiceState]:
        """Returns the probe results, without those of replicas that were stopped on purpose.

        Such a replica is left out only if another replica of its service serves.
        """
        serving = {row.role for row in rows if row.is_serving}
        stopped = {
            row.address
            for replica, row in self.probed
            if replica.state == STOPPED
            and row.role in serving
            and not (row.is_serving or row.outage)
        }
        return [row for row in rows if row.address not in stopped]


async def read_roster(metadata: Metadata, rows: Sequence[ServiceState]) -> Roster:
    """Reads the roster, and matches the probe results `rows` to its replicas by their addresses."""
    response = await metadata.describe_roster()
    replicas = list(map(replica_from_pb, response.replicas))
    addresses = await in_parallel(resolved(row.address) for row in rows)
    probed = []
    for row, resolved_addresses in zip(rows, addresses, strict=True):
        match = replica_at(
            replicas, row.role, row.address, resolved_addresses, socket.gethostname()
        )
        if match:
            probed.append((match, row))
    return Roster(
        replicas=[replica for replica in replicas if not replica.is_replaced],
        findings=list(map(finding_from_pb, response.findings)),
        # A metadata service that reports no levels counts as being of the previous release.
        level=Level(
            level=response.cluster_level or previous_release.LEVEL,
            latest=response.latest_level or previous_release.LEVEL,
            behind=list(response.behind),
        ),
        probed=probed,
    )


async def roster_findings(roster: Roster) -> list[Finding]:
    """Returns the roster's findings, corrected by the probes from here, which are newer.

    The roster's findings about a probed replica are dropped, because the probe has its own. The
    exception is a replica that answers here, but reports that it cannot reach another process.

    A silent replica that accepts connections from here is not down, but cut off from the metadata
    service. One finding that says so replaces the findings about all such replicas.
    """
    # Replicas that listen on the loopback addresses of different hosts have the same name. Only one
    # of them was probed, so its result must not stand for that name.
    unprobed = {replica.name for replica in roster.others}
    probed_states = {
        replica.name: row.state for replica, row in roster.probed if replica.name not in unprobed
    }

    async def is_cut_off(replica: Replica) -> bool:
        """Whether a silent replica can be reached from here, by its probe or a new connection."""
        if replica.name in probed_states:
            return probed_states[replica.name] is not State.UNREACHABLE
        if replica.host != socket.gethostname() and not is_exposed(replica.address):
            return False  # It listens on the loopback of another host.
        host, _, port = replica.address.rpartition(":")
        # Long after the last report, another program may be listening at the address.
        is_recent = replica.reported_ago_ms < _ADDRESS_KEPT_MS and port.isdecimal()
        return is_recent and not await connect_error(host.strip("[]"), int(port), _CONNECT_S)

    silent = [row for row in roster.replicas if row.state == SILENT and row.service != "metadata"]
    answers = await in_parallel(map(is_cut_off, silent))
    cut_off = [replica.name for replica, answer in zip(silent, answers, strict=True) if answer]

    def still_applies(finding: Finding) -> bool:
        if finding.subject in cut_off:
            return False
        if finding.subject not in probed_states:
            return True
        has_answered = probed_states[finding.subject] is not State.UNREACHABLE
        return has_answered and finding.code == FindingCode.PEER_UNREACHABLE

    found = list(filter(still_applies, roster.findings))
    if cut_off:
        finding = FindingCode.PEER_UNREACHABLE.found(
            "metadata",
            (
                f"{', '.join(cut_off)} cannot reach the metadata service: connections from here "
                "succeed, but no reports arrive"
            ),
            "check the network and the firewalls between them, and that no process hangs",
        )
        found.append(replace(finding, severity=Severity.ERROR))
    return found
