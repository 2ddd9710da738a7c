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
    """A stack of `settings.brokers` zones, which added brokers join in turn.

    The manager and the coordinators are in the first zone. A `number` is the index of a process
    among those of its kind, from 0.

    A *link* is a loopback proxy in front of a port, which meters the traffic. Each list of links
    has one entry per storage replica, coordinator or broker, or is empty if that traffic is not
    metered.
    """

    def __init__(
        self, settings: StackSettings, *, meter_brokers: bool = False, meter_clients: bool = False
    ) -> None:
        """Prepares the stack, with proxies that count the traffic which the flags select.

        Args:
            meter_brokers: count the bytes between brokers, and between brokers and coordinators.
            meter_clients: count the bytes between clients and brokers.
        """
        self._meter_brokers = meter_brokers
        self._meter_clients = meter_clients
        self._running = AsyncExitStack()
        self._links = AsyncExitStack()
        self.store_links: list[StoreLink] = []
        self.broker_links: list[MeteredLink] = []
        self.client_links: list[MeteredLink] = []
        self.coordinator_links: list[MeteredLink] = []
        super().__init__(settings)  # This calls `_specs`, which fills the lists of links.

    async def __aenter__(self) -> Self:
        """Opens all links and then starts the processes, so that the links are closed last."""
        async with AsyncExitStack() as running:
            await running.enter_async_context(self._links)
            for links in (
                self.store_links,
                self.broker_links,
                self.client_links,
                self.coordinator_links,
            ):
                for link in links:
                    await self._links.enter_async_context(link)
            await running.enter_async_context(self.supervisor)
            self._running = running.pop_all()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self._running.aclose()

    def traffic(self) -> Counter[str]:
        """Returns the traffic so far, by kind.

        The keys are:

        - `brokers`: bytes between brokers.
        - `clients`: bytes between clients and the brokers outside the first zone.
        - `coordinator`: bytes between all brokers and the coordinators.
        - `mirror`: PUT requests for the journal's mirror.
        - `PUT`, `GET` and the other HTTP methods: requests for WAL files.
        """
        zones = self.settings.brokers
        # Broker `n` is in zone `n % zones`, which is 0 for the first zone.
        links_to_other_zones = [link for n, link in enumerate(self.client_links) if n % zones != 0]
        totals = Counter(
            brokers=sum(link.size_bytes for link in self.broker_links),
            clients=sum(link.size_bytes for link in links_to_other_zones),
            coordinator=sum(link.size_bytes for link in self.coordinator_links),
            mirror=sum(link.mirror_puts for link in self.store_links),
        )
        return sum((link.wal_requests for link in self.store_links), start=totals)

    def _specs(self) -> list[ProcessSpec]:
        """Reserves ports, creates the links, and returns the processes to run.

        One storage replica for each zone replaces the base stack's single one.
        """
        zones = range(self.settings.brokers)
        self._ports["storage"] += hold_ports(len(zones) - 1)  # The base stack holds the first.
        self._ports["replication"] = []
        self.store_links = [StoreLink(self._ports["s3"][0].number, STORE_DELAY_S) for _ in zones]
        if self._meter_brokers:
            self.coordinator_links = [MeteredLink(p.number) for p in self._ports["coordinator"]]
        for number in zones:
            self._add_broker_port_and_links(number)
        others = [spec for spec in super()._specs() if spec.name != "storage"]
        return [*others, *map(self._storage_spec, zones)]

    def _add_broker_port_and_links(self, number: int) -> None:
        self._ports["replication"] += hold_ports(1)
        if self._meter_brokers:
            self.broker_links.append(MeteredLink(self._ports["replication"][number].number))
        if self._meter_clients:
            self.client_links.append(MeteredLink(self._ports["broker"][number].number))

    async def _start_added_broker(self, number: int) -> None:
        self._add_broker_port_and_links(number)
        for links in filter(None, (self.broker_links, self.client_links)):
            await self._links.enter_async_context(links[number])
        await super()._start_added_broker(number)

    def _coordinator_address(self, number: int) -> str:
        links = self.coordinator_links
        return links[number].address if links else super()._coordinator_address(number)

    def _storage_spec(self, number: int) -> ProcessSpec:
        environment = self._storage_environment()
        environment["AQUIFER_STORAGE_S3__ENDPOINT"] = self.store_links[number].address
        environment["AQUIFER_STORAGE_ZONE"] = _zone(number)
        return self.service_spec("storage", ("s3",), environment, number)

    def _manager_environment(self) -> dict[str, str]:
        return {"AQUIFER_MANAGER_ZONE": _zone(0)} | super()._manager_environment()

    def _coordinator_environment(self, number: int) -> dict[str, str]:
        return {"AQUIFER_COORDINATOR_ZONE": _zone(0)} | super()._coordinator_environment(number)

    def _broker_spec(self, number: int) -> ProcessSpec:
        spec = super()._broker_spec(number)
        return replace(spec, ports=(*spec.ports, self._ports["replication"][number]))

    @property
    def _has_free_requests(self) -> bool:
        """False, because this stack's store stands in for a cloud store that bills requests."""
        return False

    def _broker_properties(self, number: int) -> dict[str, str]:
        """Returns a broker's properties, with its zone as rack and a separate listener for replication.

        A listener whose traffic is metered advertises the address of its link.
        """
        client_address, replication_address = (
            self.address("broker", number),
            self.address("replication", number),
        )
        format_listeners = "PLAINTEXT://{},REPLICATION://{}".format
        zone = number % self.settings.brokers
        return super()._broker_properties(number) | {
            "broker.rack": _zone(zone),
            "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            "listeners": format_listeners(client_address, replication_address),
            "advertised.listeners": format_listeners(
                self.client_links[number].address if self.client_links else client_address,
                self.broker_links[number].address if self.broker_links else replication_address,
            ),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT",
            "inter.broker.listener.name": "REPLICATION",
        }


def _zone(number: int) -> str:
    return f"zone-{number + 1}"
