"""Cluster values used only by the metadata service; shared ones are in `aquifer_core.cluster`."""

from dataclasses import dataclass
from enum import Enum

from aquifer_core.cluster import TopicResult


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResults:
    """Results in request order, and the version of the cluster metadata that holds the changes."""

    results: tuple[TopicResult, ...]
    version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewedLease:
    """A lease renewed, and the version of the cluster metadata then."""

    lease_ms: int
    version: int


class ConfigResourceType(Enum):
    """A configurable resource."""

    TOPIC = "topic"
    BROKER = "broker"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigResource:
    """A topic by name, or a broker by id as text (empty: the default of all brokers)."""

    type: ConfigResourceType
    name: str
