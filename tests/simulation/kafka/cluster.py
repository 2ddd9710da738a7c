"""The processes of the layout, and where they keep records."""

from aquifer_metadata import app as metadata
from aquifer_metadata.settings import MetadataSettings

from simulation.cluster import METADATA_TIMERS, Cluster, Layout
from simulation.kafka.stand_in.broker import Broker
from simulation.kafka.stand_in.controller import BROKER_IDS, Controller
from simulation.machine.database import Server
from simulation.machine.world import world
from simulation.model.ledger import Copy, Medium
from simulation.places import Places, tokens_in
from simulation.read_replica import replica_properties

KAFKA_BROKERS = {f"kafka-{each}": each for each in BROKER_IDS}
_REPLICA, _REPLICA_METADATA, _SUCCESSOR = "stateless-1", "replica-metadata", "broker-1"


class KafkaCluster(Cluster):
    """The services, Kafka's brokers, and a read replica with its own metadata service.

    The replica is the only one of `brokers`.
    """

    def __init__(self):
        super().__init__(Layout(disks=0, stateless=1, coordinators=0))
        self.kafka, self.has_kafka = Controller(outdated=[1]), True
        self.services.append(_REPLICA_METADATA)
        self.names = [*self.services, *KAFKA_BROKERS, _REPLICA]
        self.hosts = {name: f"10.0.0.{n}" for n, name in enumerate([*self.names, _SUCCESSOR], 1)}
        self._replica_database = Server(world.root / "postgres-replica")

    async def begin(self):
        self._replica_database.restore(world.root.parent / "template")
        await super().begin()

    def configs(self, topic_name):
        topic = self.kafka.topics.get(topic_name)
        return dict(topic.configs) if topic else super().configs(topic_name)

    def kill(self, *names):
        super().kill(*names)
        for name in names:
            if name in KAFKA_BROKERS:
                self.kafka.fence(KAFKA_BROKERS[name])

    def replace_kafka(self):
        """Puts a broker node with an empty disk in the place of Kafka and its read replica, which must be down."""
        self.kafka, self.has_kafka = Controller(outdated=[1]), False
        self.services.remove(_REPLICA_METADATA)
        self.disks, self.brokers, self.down = [_SUCCESSOR], [_SUCCESSOR], []
        self.names = self.services + self.brokers

    def _program(self, name):
        if name in KAFKA_BROKERS:
            services = {each: self.endpoints(each) for each in ("metadata", "storage")}
            return Broker(self.kafka, KAFKA_BROKERS[name], **services, deletion_s=1).running()
        if name == _REPLICA_METADATA:
            settings = MetadataSettings(
                grpc={"listen": self.address(name), "probe_interval_s": 3.0},
                database={"dsn": self._replica_database.dsn, "auto_migrate": False},
                cluster=METADATA_TIMERS,
            )
            return metadata.running_server(settings)
        return super()._program(name)

    def _properties(self, name):
        if name != _REPLICA:
            return super()._properties(name)
        return {
            "listeners": f"PLAINTEXT://{self.address(name)}",
            "log.dirs": str(self.folder(name)),
            **replica_properties(self, self.kafka.cluster_id, self.address(_REPLICA_METADATA)),
        }


class KafkaPlaces(Places):
    """Also finds the records in Kafka's local logs."""

    def is_on_disk(self, log, token):
        return any(token in tokens for _, tokens in self._untiered(log))

    def _untiered(self, log):
        topic = self._cluster.kafka.topics.get(log.name)
        if not topic:
            yield from super()._untiered(log)
            return
        for partition in topic.partitions:
            for segment in partition.segments:
                yield Copy(Medium.DISK, "kafka"), tokens_in(segment.data)
