"""Coordinator settings (`AQUIFER_COORDINATOR_*`)."""

from aquifer_rpc.process.addresses import WILDCARD_HOSTS
from aquifer_rpc.settings import Group, GrpcClientSettings, ServiceSettings
from pydantic import PositiveInt, field_validator

ENV_PREFIX = "AQUIFER_COORDINATOR_"


class Dependency(Group):
    """A service that the coordinator calls."""

    endpoints: str
    """Comma-separated `host:port` addresses of the metadata service (in the `METADATA` variable) or
    of the storage service (in the `STORAGE` variable).
    """
    client: GrpcClientSettings = GrpcClientSettings()
    """Client settings."""


class CoordinatorSettings(ServiceSettings):
    """Settings of the coordinator service."""

    metadata: Dependency
    """The metadata service, which stores the journal."""
    storage: Dependency
    """The storage service, which mirrors the journal to the bucket."""
    advertised: str | None = None
    """The `host:port` at which brokers reach this coordinator. It defaults to the address on which
    the coordinator listens.
    """
    producer_id_expiration_ms: PositiveInt = 86_400_000
    """Time after which the state of an inactive producer of a coordinated topic expires. For these
    topics it replaces the brokers' `producer.id.expiration.ms`.
    """
    await_mirror: bool = False
    """If true, a batch is always acknowledged only after the journal entry with its offset has
    reached the bucket. If false, that wait is skipped while the database is known to survive the
    loss of its machine. The wait adds the latency of one PUT.
    """

    @field_validator("advertised")
    @classmethod
    def _one_address(cls, address: str | None) -> str | None:
        """Requires a single `host:port` that brokers can connect to, so neither a wildcard host nor port 0."""
        if address is not None:
            host, _, port = address.rpartition(":")
            is_port = port.isascii() and port.isdigit() and 0 < int(port) < 2**16
            is_list = "," in host or " " in host
            if not is_port or is_list or host in WILDCARD_HOSTS:
                raise ValueError("give one host:port at which brokers reach this process")
        return address
