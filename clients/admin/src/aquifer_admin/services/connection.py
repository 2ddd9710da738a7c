"""A command's session, which hands out the typed clients."""

import asyncio
from collections.abc import Collection, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from copy import copy
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self, cast

from aquifer_rpc.channel import connect, replicas_of
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.settings import GrpcClientSettings, TlsClientSettings

from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Broker, Manager, Peer, Role, Storage
from aquifer_admin.services.sent_changes import SentChanges

_CLIENTS: dict[Role | None, type[Peer]] = {
    Role.METADATA: Metadata,
    Role.STORAGE: Storage,
    Role.MANAGER: Manager,
    None: Broker,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaOptions:
    """The values of `--bootstrap`, `--command-config` and `--property`."""

    bootstrap: str | None = None
    command_config: Path | None = None
    properties: Sequence[str] | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionOptions:
    """Service addresses (`host:port` per replica) and the call timeout."""

    metadata: tuple[str, ...]
    manager: tuple[str, ...]
    storage: tuple[str, ...]
    timeout_s: float
    tls: TlsClientSettings | None = None
    token_file: Path | None = None
    kafka: KafkaOptions = field(default_factory=KafkaOptions)

    def addresses(self, role: Role) -> tuple[str, ...]:
        """Replicas of a service."""
        return {
            Role.METADATA: self.metadata,
            Role.MANAGER: self.manager,
            Role.STORAGE: self.storage,
        }[role]


class Session(AbstractAsyncContextManager["Session"]):
    """A command's connections to Aquifer's services, opened on first use.

    A peer is a typed client for one or several replicas of a service. `_peers` caches them by role
    and addresses; a broker has no role. `_names` maps each resolved address to the name that it
    came from.
    """

    def __init__(self, options: ConnectionOptions) -> None:
        self.options = options
        self.refuses_read_replica = False  # Set for a command that cannot run on a read replica.
        self._stack = AsyncExitStack()
        self._identity = ClusterIdentity()
        self._changes = SentChanges()  # Whether any call may have changed the cluster.
        self._peers: dict[tuple[Role | None, tuple[str, ...]], Peer] = {}
        self._names: dict[str, str] = {}

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    @property
    def metadata(self) -> Metadata:
        """Any replica of the metadata service."""
        return cast(Metadata, self.peer(Role.METADATA))

    @property
    def storage(self) -> Storage:
        """Any replica of the storage service."""
        return cast(Storage, self.peer(Role.STORAGE))

    @property
    def manager(self) -> Manager:
        """Any manager."""
        return cast(Manager, self.peer(Role.MANAGER))

    @property
    def metadata_replicas(self) -> list[Metadata]:
        """Each replica of the metadata service."""
        return cast(list[Metadata], self.replicas(Role.METADATA))

    @property
    def storage_replicas(self) -> list[Storage]:
        """Each replica of the storage service."""
        return cast(list[Storage], self.replicas(Role.STORAGE))

    @property
    def managers(self) -> list[Manager]:
        """Each manager."""
        return cast(list[Manager], self.replicas(Role.MANAGER))

    def peer(self, role: Role) -> Peer:
        """A service, any replica."""
        return self._peer(role, self.options.addresses(role))

    def replicas(self, role: Role) -> list[Peer]:
        """One peer per replica of a service."""
        return [self._peer(role, (address,)) for address in self.options.addresses(role)]

    def storage_at(self, address: str) -> Storage:
        """A replica of the storage service that the options need not name."""
        return cast(Storage, self._peer(Role.STORAGE, (address,)))

    def broker(self, address: str) -> Broker:
        """The log service of a broker."""
        return cast(Broker, self._peer(None, (address,)))

    async def by_address(self) -> Self:
        """Returns a view of this session in which each service's host names are resolved.

        Each resolved address counts as one replica. The view shares the session's connections.
        """

        async def addresses(role: Role) -> tuple[str, ...]:
            """Returns a service's resolved addresses, and notes their host names in `_names`."""
            names = self.options.addresses(role)
            resolved = await asyncio.gather(*map(replicas_of, names))
            name_by_address = {
                address: name
                for name, addresses_of_name in zip(names, resolved, strict=True)
                for address in addresses_of_name
            }
            self._names.update(
                (address, name) for address, name in name_by_address.items() if address != name
            )
            return tuple(name_by_address)

        view = copy(self)
        metadata, manager, storage = await asyncio.gather(*map(addresses, Role))
        view.options = replace(self.options, metadata=metadata, manager=manager, storage=storage)
        return view

    def without(self, avoided: Collection[str]) -> Self:
        """A view of this session that leaves out some replicas, unless a service has no others."""

        def others(addresses: tuple[str, ...]) -> tuple[str, ...]:
            return tuple(address for address in addresses if address not in avoided) or addresses

        view, options = copy(self), self.options
        view.options = replace(
            options,
            metadata=others(options.metadata),
            manager=others(options.manager),
            storage=others(options.storage),
        )
        return view

    def _peer(self, role: Role | None, addresses: tuple[str, ...]) -> Peer:
        """Returns the cached client for a role at these addresses, and connects on first use."""
        key = (role, addresses)
        if key not in self._peers:
            # TLS checks a certificate against the host name, not against a resolved address. If all
            # addresses came from one name, the channel dials them and takes that name as its
            # authority. A channel has only one authority, so otherwise it dials the names.
            names = list(dict.fromkeys(self._names.get(address, address) for address in addresses))
            authority = self._names.get(addresses[0]) if len(names) == 1 else None
            channel = connect(
                list(addresses) if authority else names,
                authority=authority,
                settings=self._client_settings(),
                identity=self._identity,
                is_source=role is Role.METADATA,
            )
            self._stack.push_async_callback(channel.close)
            peer = _CLIENTS[role](role, addresses, channel, self.options.timeout_s)
            peer.changes = self._changes
            if isinstance(peer, Metadata):
                peer.refuses_read_replica = self.refuses_read_replica
            self._peers[key] = peer
        return self._peers[key]

    def _client_settings(self) -> GrpcClientSettings:
        return GrpcClientSettings(
            tls=self.options.tls,
            token_file=self.options.token_file,
            deadline_s=self.options.timeout_s,
        )
