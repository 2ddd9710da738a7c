"""Stateless brokers in two zones behind one bootstrap address, and what happens to them."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_broker.protocol.versions import ApiKey
from aquifer_rpc.channel import connect
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.cluster_calls import fence
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from matrix.clients import ZONE
from matrix.fleet import DEADLINE_S

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
_OTHER_ZONE = "a"
_LONG_LEASES = {"AQUIFER_METADATA_CLUSTER__BROKER_LEASE_MS": "600000"}
_UNNOTICED_S = 5


def port_of(address):
    return int(address.rpartition(":")[2])


class Cluster:
    """Each public coroutine is an event. Brokers have default settings, and a path to storage of their own.

    Like a Kubernetes Service, `service` takes new connections to a broker that is ready and not about to stop.
    """

    def __init__(self, stack, service, running):
        self._stack, self._service, self._running = stack, service, running
        self._zones = {}
        self._storage_paths = {}

    @property
    def bootstrap(self):
        return self._service.address

    @property
    def log_dir(self):
        return self._stack.supervisor.data_dir / "logs"

    async def scale_out(self, zone=ZONE):
        path = TcpProxy(port_of(self._stack.address("storage")))
        await self._running.enter_async_context(path)
        own = {"broker.rack": zone, "remote.log.storage.endpoints": path.address}
        broker = await self._stack.add_broker(own)
        self._zones[broker], self._storage_paths[broker] = zone, path
        self._route()

    async def scale_in(self):
        await self._remove(self._oldest())

    async def kill(self):
        await self._kill(self._oldest())

    async def crash(self):
        """Kills a broker, which restarts at its address with a new id."""
        await self._stack.replace_brokers(self._oldest(), kill=True)

    async def replace(self):
        await self._replace(self._oldest())

    async def rollout(self):
        """Changes every id and address."""
        for broker in list(self._zones):
            await self._replace(broker)

    async def lose_all(self):
        """Changes every id and address without a graceful stop."""
        old = dict(self._zones)
        await asyncio.gather(*map(self.scale_out, old.values()))
        await self._kill(*old)

    async def coordinator_failover(self):
        active = await eventually(self._stack.active_coordinator, DEADLINE_S)
        await self._stack.supervisor.child(active).kill()

    async def cut_off(self):
        await self._storage_paths[self._oldest()].refuse()

    async def heal(self):
        """Returns when the broker that was cut off leads partitions again."""
        broker = self._oldest()
        self._storage_paths[broker].resume()
        await eventually(lambda: self._leads(broker), DEADLINE_S, 0.5)

    async def _replace(self, broker):
        await self.scale_out(self._zones[broker])
        await self._remove(broker)

    async def _remove(self, broker):
        self._take_out_of_service(broker)
        await self._stack.remove_broker(broker)

    async def _kill(self, *brokers):
        ids = self._ids(await self._metadata(), *brokers)
        self._take_out_of_service(*brokers)
        await asyncio.gather(*(self._stack.remove_broker(each, kill=True) for each in brokers))
        if self._stack.settings.metadata == _LONG_LEASES:
            await asyncio.sleep(_UNNOTICED_S)
            async with connect(self._stack.address("metadata")) as channel:
                await fence(ClusterMetadataServiceStub(channel), *ids)

    def _take_out_of_service(self, *brokers):
        for each in brokers:
            del self._zones[each]
        self._route()

    def _oldest(self):
        return min(broker for broker, zone in self._zones.items() if zone == ZONE)

    def _route(self):
        """The oldest broker is the next to go, which is the worst for the clients."""
        self._service.route_to(self._port(min(self._zones)))

    def _port(self, broker):
        return port_of(self._stack.address("broker", broker - 1))

    async def _metadata(self):
        async with KafkaWire(self._service.port) as wire:
            request = {"topics": None, "include_topic_authorized_operations": False}
            return await wire.ask(ApiKey.METADATA, 12, request)

    def _ids(self, metadata, *brokers):
        return {each.node_id for each in metadata.brokers if each.port in map(self._port, brokers)}

    async def _leads(self, broker):
        found = await self._metadata()
        ids = self._ids(found, broker)
        return any(each.leader_id in ids for topic in found.topics for each in topic.partitions)


@asynccontextmanager
async def running_cluster(data_dir, *, default_leases=False):
    """One broker in each zone, and a standby coordinator.

    A busy machine can delay heartbeats. So without `default_leases` none expires, and a kill ends
    the lease five seconds later.
    """
    settings = StackSettings(
        data_dir=data_dir,
        store_fsync=False,
        brokers=1,
        stopped_brokers=(1,),
        coordinators=2,
        fsync=False,
        metadata={} if default_leases else _LONG_LEASES,
        broker=STATELESS,
    )
    async with AsyncExitStack() as running, TcpProxy(0) as service, Stack(settings) as stack:
        cluster = Cluster(stack, service, running)
        await asyncio.gather(cluster.scale_out(_OTHER_ZONE), cluster.scale_out())
        yield cluster
