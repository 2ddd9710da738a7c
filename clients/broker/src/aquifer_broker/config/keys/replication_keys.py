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
            "The listener that other brokers connect to. Defaults to the first listener or, "
            "without SASL and an authorizer, a copy of it on a free port."
        ),
    ),
    string(
        "ssl.endpoint.identification.algorithm",
        "https",
        "`https` checks the host name in another broker's certificate; empty skips that check.",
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
        "Bytes that a follower fetches per partition at once; a larger batch is still replicated.",
    ),
    define(
        "replica.fetch.response.max.bytes",
        ConfigType.INT,
        6 << 20,  # Small enough for the allocator to reuse the buffer.
        "Bytes that a follower fetches from one leader at once; a larger batch is still replicated.",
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
            "How long a broker delays its shutdown while leaving would take a partition below "
            "`min.insync.replicas`. Add it to your supervisor's kill timeout."
        ),
    ),
    optional_string(
        "replica.selector.class",
        (
            f"`{RACK_AWARE_SELECTOR}` sends consumers to an in-sync replica in their "
            "`client.rack`. By default they read from the leader."
        ),
        validator=one_of(RACK_AWARE_SELECTOR),
    ),
    positive_long(
        "leader.replication.throttled.rate",
        LONG_MAX,
        "Bytes per second sent to out-of-sync followers of the replicas in `leader.replication.throttled.replicas`.",
        dynamic=True,
    ),
    positive_long(
        "follower.replication.throttled.rate",
        LONG_MAX,
        "Bytes per second fetched by the out-of-sync replicas in `follower.replication.throttled.replicas`.",
        dynamic=True,
    ),
    positive_long(
        "aquifer.reassignment.throttled.rate",
        LONG_MAX,
        (
            "Bytes per second, in each direction, for the out-of-sync replicas that a "
            "reassignment adds. `aquifer rebalance` sets it."
        ),
        dynamic=True,
    ),
)
