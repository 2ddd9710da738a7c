"""Coordinator settings (`AQUIFER_COORDINATOR_*`)."""

from aquifer_rpc.process.addresses import WILDCARD_HOSTS
from aquifer_rpc.settings import Group, GrpcClientSettings, ServiceSettings
from pydantic import PositiveInt, field_validator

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
    """The metadata service, which stores the journal."""
    storage: Dependency
    """The storage service, which mirrors the journal to the bucket."""
    advertised: str | None = None
    """The host:port at which brokers reach this process. Defaults to its listen address."""
    producer_id_expiration_ms: PositiveInt = 86_400_000
    """Replaces the brokers' `producer.id.expiration.ms` for coordinated topics."""
    await_mirror: bool = False
    """Acknowledges a batch only once its offset is in the bucket, even if the database is known to
    survive the loss of its machine. Adds one PUT of latency.
    """

    @field_validator("advertised")
    @classmethod
    def _one_address(cls, address: str | None) -> str | None:
        if address is not None:
            host, _, port = address.rpartition(":")
            is_port = port.isascii() and port.isdigit() and 0 < int(port) < 2**16
            if not is_port or host in WILDCARD_HOSTS or "," in host or " " in host:
                raise ValueError("give one host:port at which brokers reach this process")
        return address
