"""Cluster values used only by the metadata service; shared ones are in `aquifer_core.cluster_metadata.topology`."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from aquifer_core.cluster_metadata.topology import TopicResult


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResults:
    """Results in request order, and the version of the cluster metadata that holds the changes."""

    results: tuple[TopicResult, ...]
    version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewedLease:
    """A renewed lease, and the current version of the cluster metadata."""

    lease_ms: int
    version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerClaim:
    """A starting process's request for a broker id. No two running processes share a `lock_id`."""

    broker_id: int
    incarnation: str
    lock_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockReadings:
    """The time by PostgreSQL and by this service, and the recently reported skews by process."""

    database_time_ms: int
    service_time_ms: int
    skews_ms: Mapping[str, int]


class ConfigResourceType(Enum):
    """A configurable resource."""

    TOPIC = "topic"
    BROKER = "broker"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigResource:
    """A topic by name, or a broker by id as text (empty: the default of all brokers)."""

    type: ConfigResourceType
    name: str
