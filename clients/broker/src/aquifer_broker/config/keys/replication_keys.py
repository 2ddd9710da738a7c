"""The keys of `server.properties` for replication between brokers."""

from typing import Final

from aquifer_core.config.definitions import LONG_MAX, ConfigType, at_least, define, one_of
from aquifer_core.config.kinds import (
    non_negative_long,
    optional_string,
    positive_int,
    positive_long,
    string,
)

RACK_AWARE_SELECTOR: Final = "org.apache.kafka.common.replica.RackAwareReplicaSelector"


REPLICATION_DEFINITIONS: Final = (
    optional_string(
        "inter.broker.listener.name",
        (
            "The listener that other brokers connect to. If the broker has a SASL listener or an "
            "authorizer, the default is the first listener. Otherwise the default is an extra "
            "listener, which uses a free port and the first listener's settings."
        ),
    ),
    string(
        "ssl.endpoint.identification.algorithm",
        "https",
        (
            "With `https`, the broker checks the host name in another broker's certificate. An "
            "empty value skips that check."
        ),
        validator=lambda value: (
            None if value.lower() in ("https", "") else "must be https or empty"
        ),
    ),
    positive_long(
        "replica.lag.time.max.ms",
        30_000,
        "A follower that has not caught up for this long leaves the ISR.",
    ),
    positive_int(
        "replica.fetch.wait.max.ms", 500, "Longest time that a follower's fetch waits for records."
    ),
    positive_int(
        "replica.fetch.max.bytes",
        4 << 20,
        (
            "Maximum bytes that a follower fetches for each partition in one request. A batch "
            "that is larger than this is still replicated."
        ),
    ),
    define(
        "replica.fetch.response.max.bytes",
        ConfigType.INT,
        6 << 20,  # Small enough for the allocator to reuse the buffer.
        (
            "Maximum bytes that a follower fetches in one request, for all partitions together. "
            "A batch that is larger than this is still replicated."
        ),
        validator=at_least(1),
    ),
    positive_int(
        "replica.fetch.backoff.ms", 1_000, "Longest pause before a follower retries a failed fetch."
    ),
    positive_int("replica.socket.timeout.ms", 30_000, "Deadline of a request to another broker."),
    non_negative_long(
        "aquifer.shutdown.isr.wait.ms",
        0,
        (
            "Maximum time for which a broker delays its shutdown if stopping would leave a "
            "partition with fewer in-sync replicas than `min.insync.replicas`. Add this time to "
            "the timeout after which your process supervisor kills the broker."
        ),
    ),
    optional_string(
        "replica.selector.class",
        (
            f"Set this to `{RACK_AWARE_SELECTOR}` to let consumers read from an in-sync replica "
            "whose rack matches their `client.rack`. If unset, consumers read from the leader."
        ),
        validator=one_of(RACK_AWARE_SELECTOR),
    ),
    positive_long(
        "leader.replication.throttled.rate",
        LONG_MAX,
        (
            "Limit on the bytes per second that this broker sends as a leader to out-of-sync "
            "followers. It applies to the replicas listed in a topic's "
            "`leader.replication.throttled.replicas`."
        ),
        dynamic=True,
    ),
    positive_long(
        "follower.replication.throttled.rate",
        LONG_MAX,
        (
            "Limit on the bytes per second that this broker fetches as an out-of-sync follower. "
            "It applies to the replicas listed in a topic's "
            "`follower.replication.throttled.replicas`."
        ),
        dynamic=True,
    ),
    positive_long(
        "aquifer.reassignment.throttled.rate",
        LONG_MAX,
        (
            "Limit, in bytes per second, on the replication traffic of reassignments. It applies "
            "to each new replica until that replica is in sync. The broker counts the bytes that "
            "it sends and the bytes that it fetches separately, each as a total over all such "
            "replicas. `aquifer rebalance` sets this key."
        ),
        dynamic=True,
    ),
)
