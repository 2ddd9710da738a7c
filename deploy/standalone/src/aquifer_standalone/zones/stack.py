"""A stack with one broker and one storage replica in each zone."""

from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Final, Self

from aquifer_standalone.ports import hold_ports
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_standalone.zones.links import MeteredLink, StoreLink

STORE_DELAY_S: Final = 0.04
"""Added to every request to the object store."""


def zone_client(number: int) -> dict[str, str]:
    """Settings of a Kafka client in the zone of broker `number`, counted from 0."""
    return {"client.id": f"client,diskless_az={_zone(number)}", "client.rack": _zone(number)}


class ZonedStack(Stack):
    """Each list of links has one entry per zone, or none if that traffic is not metered."""

    def __init__(
        self, settings: StackSettings, *, meter_brokers: bool = False, meter_clients: bool = False
    ) -> None:
        self._meter_brokers = meter_brokers
        self._meter_clients = meter_clients
        self._running = AsyncExitStack()
        self.store_links: list[StoreLink] = []
        self.broker_links: list[MeteredLink] = []
        self.client_links: list[MeteredLink] = []
        super().__init__(settings)

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as running:
            for link in (*self.store_links, *self.broker_links, *self.client_links):
                await running.enter_async_context(link)
            await running.enter_async_context(self.supervisor)
            self._running = running.pop_all()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self._running.aclose()

    def traffic(self) -> Counter[str]:
        """Totals so far: bytes between `brokers`, bytes of `clients` outside the first zone's broker, and WAL requests by method."""
        totals = Counter(
            brokers=sum(link.size_bytes for link in self.broker_links),
            clients=sum(link.size_bytes for link in self.client_links[1:]),
        )
        return sum((link.wal_requests for link in self.store_links), totals)

    def _specs(self) -> list[ProcessSpec]:
        zones = range(self.settings.brokers)
        self._ports["storage"] += hold_ports(len(zones) - 1)
        self._ports["replication"] = hold_ports(len(zones))
        self.store_links = [StoreLink(self._ports["s3"][0].number, STORE_DELAY_S) for _ in zones]
        if self._meter_brokers:
            self.broker_links = [MeteredLink(port.number) for port in self._ports["replication"]]
        if self._meter_clients:
            self.client_links = [MeteredLink(port.number) for port in self._ports["broker"]]
        others = [spec for spec in super()._specs() if spec.name != "storage"]
        return [*others, *map(self._storage_spec, zones)]

    def _storage_spec(self, number: int) -> ProcessSpec:
        environment = self._storage_environment()
        environment["AQUIFER_STORAGE_S3__ENDPOINT"] = self.store_links[number].address
        spec = self._service_spec("storage", ("s3",), environment, number)
        return replace(spec, name=f"storage-{number + 1}") if number else spec

    def _broker_spec(self, number: int) -> ProcessSpec:
        spec = super()._broker_spec(number)
        return replace(spec, ports=(*spec.ports, self._ports["replication"][number]))

    def _broker_properties(self, number: int) -> dict[str, str]:
        clients, brokers = self.address("broker", number), self.address("replication", number)
        listeners = "PLAINTEXT://{},REPLICATION://{}".format
        return super()._broker_properties(number) | {
            "broker.rack": _zone(number),
            "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            "remote.log.storage.endpoints": self.address("storage", number),
            "listeners": listeners(clients, brokers),
            "advertised.listeners": listeners(
                self.client_links[number].address if self.client_links else clients,
                self.broker_links[number].address if self.broker_links else brokers,
            ),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT",
            "inter.broker.listener.name": "REPLICATION",
        }


def _zone(number: int) -> str:
    return f"zone-{number + 1}"
