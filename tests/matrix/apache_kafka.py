"""Events on Apache Kafka, which show the errors that a client reports with any broker."""

import asyncio
from contextlib import asynccontextmanager

from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings, name_of
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka import ElectionType
from confluent_kafka.admin import AdminClient
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from matrix.cluster import port_of
from matrix.fleet import DEADLINE_S

_CONTROLLER, _OTHERS = 1, (2, 3)
_PROPERTIES = {
    "default.replication.factor": "3",
    "offsets.topic.replication.factor": "3",
    "offsets.topic.num.partitions": "6",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.num.partitions": "3",
    # Clients try a killed broker until it is fenced, so this gives their races more chances.
    "broker.session.timeout.ms": "30000",
}
_JVM = ("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


class ApacheKafka:
    """Three brokers. The one that is also the controller never stops."""

    def __init__(self, cluster, supervisor, service):
        self._cluster, self._supervisor, self._service = cluster, supervisor, service
        self.bootstrap = service.address
        self.log_dir = supervisor.data_dir / "logs"

    async def rollout(self):
        for broker_id in _OTHERS:
            broker = self._out_of_service(broker_id)
            await broker.stop()
            await self._bring_back(broker)

    async def scale_in(self):
        await self._out_of_service(_OTHERS[0]).stop()

    async def kill(self):
        await self._out_of_service(_OTHERS[0]).kill()

    async def heal(self):
        await self._bring_back(self._supervisor.child(name_of(_OTHERS[0])))

    async def _bring_back(self, broker):
        await broker.start()
        await eventually(lambda: asyncio.to_thread(self._is_balanced), DEADLINE_S, 1.0)

    def _out_of_service(self, broker_id):
        """As in `Cluster`, the bootstrap address then leads to the broker that stops next."""
        [other] = set(_OTHERS) - {broker_id}
        self._service.route_to(port_of(self._cluster.address(other)))
        return self._supervisor.child(name_of(broker_id))

    def _is_balanced(self):
        """Elects the preferred leaders, as Kafka does every five minutes."""
        address = self._cluster.address(_CONTROLLER)
        admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
        topics = admin.list_topics(timeout=DEADLINE_S).topics.values()
        partitions = [each for topic in topics for each in topic.partitions.values()]
        if any(len(each.isrs) < len(each.replicas) for each in partitions):
            return False
        admin.elect_leaders(ElectionType.PREFERRED).result(DEADLINE_S)
        return all(each.leader == each.replicas[0] for each in partitions)


@asynccontextmanager
async def running_apache_kafka(installation, data_dir):
    settings = KafkaSettings(installation=installation, brokers=3, properties=_PROPERTIES, jvm=_JVM)
    cluster = KafkaCluster(settings, data_dir)
    async with (
        Supervisor(cluster.specs(), data_dir=data_dir) as supervisor,
        TcpProxy(port_of(cluster.address(_OTHERS[0]))) as service,
    ):
        yield ApacheKafka(cluster, supervisor, service)
