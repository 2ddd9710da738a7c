"""Puts a cluster and its clients through a fault. Pauses are reported, never asserted."""

from dataclasses import dataclass
from time import monotonic

from fixtures.polling import eventually_sync

from hosts.cluster import Cluster

PAUSES = {}
"""By event and client, in seconds."""
_FAULT_S = 12
"""Every lease and probe has noticed a fault by then."""


@dataclass
class Trial:
    cluster: Cluster
    clients: list

    def __post_init__(self):
        self.until_healthy()

    def until_served(self, after_s=0):
        moment_s = monotonic() + after_s

        def all_are_served():
            assert not [client.name for client in self.clients if not client.has_passed(moment_s)]
            return True

        eventually_sync(all_are_served, after_s + 90, 0.2)

    def until_healthy(self):
        def has_no_findings():
            findings = self.cluster.findings()
            assert not findings, findings
            return True

        self.until_served()
        eventually_sync(has_no_findings, 90, 2)

    def withstand(self, event, fault, finding=None):
        """Clients must be served and `status` must have the finding while the fault lasts.

        Afterwards nothing may be amiss.
        """
        cluster, begun_s = self.cluster, monotonic()
        running = set(cluster.processes) - {"db"}

        def is_named():
            findings = cluster.findings()
            assert finding in [found["code"] for found in findings], findings
            return True

        try:
            fault(cluster, cluster.net)
            self.until_served(_FAULT_S)
            if finding:
                eventually_sync(is_named, 30, 2)
        finally:
            self._note(event, begun_s)
            cluster.net.heal()
            cluster.start(*sorted(running - set(cluster.processes)), moved=True)
        self.until_healthy()
        for client in self.clients:
            client.verify()
        self._note(event, begun_s)

    def _note(self, event, begun_s):
        for client in self.clients:
            PAUSES.setdefault(event, {}).update(client.pauses(begun_s))
