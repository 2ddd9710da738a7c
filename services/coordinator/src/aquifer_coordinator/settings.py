"""Coordinator settings (`AQUIFER_COORDINATOR_*`)."""

from aquifer_rpc.settings import Group, GrpcClientSettings, ServiceSettings

ENV_PREFIX = "AQUIFER_COORDINATOR_"


class Dependency(Group):
    """A service that the coordinator calls."""

    endpoints: str
    """Comma-separated host:port addresses."""
    client: GrpcClientSettings = GrpcClientSettings()
    """Client settings."""


class CoordinatorSettings(ServiceSettings):
    """Settings of the coordinator service."""

    metadata: Dependency
    """The metadata service, which keeps the journal."""
    storage: Dependency
    """The storage service, which keeps the journal's mirror."""
    advertised: str | None = None
    """host:port at which brokers reach this process; unset: the address it listens on."""
