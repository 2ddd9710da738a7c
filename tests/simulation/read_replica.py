"""A read replica of a simulated cluster."""

from simulation.cluster import Cluster, Layout


def replica_properties(source, cluster_id, own_metadata):
    """Returns what makes a broker a read replica of all topics of a cluster."""
    return {
        "aquifer.read.replica.of": cluster_id,
        "aquifer.read.replica.topics": ".*",
        "aquifer.metadata.endpoints": own_metadata,
        "remote.log.metadata.endpoints": source.endpoints("metadata"),
        "remote.log.storage.endpoints": source.endpoints("storage"),
        "aquifer.manager.endpoints": source.endpoints("manager"),
    }


class ReadReplica(Cluster):
    """A broker with a metadata service and a database of its own. They run on through the events at the source."""

    def __init__(self, source):
        super().__init__(Layout(disks=0, stateless=1, coordinators=0), database="replica")
        self._source, self.failures = source, source.failures
        self.services, self.brokers = ["metadata"], ["replica"]
        self.names = self.services + self.brokers
        self.hosts = {name: f"10.2.0.{n}" for n, name in enumerate(self.names, 1)}

    def _properties(self, name):
        return replica_properties(self._source, "auto", self.endpoints("metadata")) | {
            "listeners": f"PLAINTEXT://{self.address(name)}",
            "log.dirs": str(self.folder(name)),
        }
