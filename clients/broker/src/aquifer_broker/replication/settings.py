"""The broker's settings for replication."""

from dataclasses import dataclass
from typing import Annotated


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationSettings:
    """The keys of replication. Only the throttled rates are dynamic."""

    node_id: Annotated[int, "node.id"]
    max_lag_ms: Annotated[int, "replica.lag.time.max.ms"]
    max_wait_ms: Annotated[int, "replica.fetch.wait.max.ms"]
    partition_max_bytes: Annotated[int, "replica.fetch.max.bytes"]
    response_max_bytes: Annotated[int, "replica.fetch.response.max.bytes"]
    backoff_ms: Annotated[int, "replica.fetch.backoff.ms"]
    socket_timeout_ms: Annotated[int, "replica.socket.timeout.ms"]
    leader_throttled_rate: Annotated[int, "leader.replication.throttled.rate"]
    follower_throttled_rate: Annotated[int, "follower.replication.throttled.rate"]
    reassignment_throttled_rate: Annotated[int, "aquifer.reassignment.throttled.rate"]
    selector: Annotated[str | None, "replica.selector.class"] = None
