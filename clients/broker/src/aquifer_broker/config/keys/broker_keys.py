"""Definitions of the `server.properties` keys."""

from typing import Final

from aquifer_core.config.definitions import (
    INT_MAX,
    ConfigType,
    Definition,
    at_least,
    between,
    define,
    not_empty,
)
from aquifer_core.config.kinds import (
    boolean,
    non_negative_int,
    non_negative_long,
    optional_string,
    positive_int,
    positive_long,
    string_list,
)

from aquifer_broker.config.keys.connection_keys import (
    CONNECTION_DEFINITIONS,
    listener_limit_definition,
)
from aquifer_broker.config.keys.diskless_keys import DISKLESS_DEFINITIONS
from aquifer_broker.config.keys.group_keys import GROUP_BROKER_DEFINITIONS
from aquifer_broker.config.keys.log_keys import LOG_DEFINITIONS
from aquifer_broker.config.keys.quota_keys import QUOTA_DEFINITIONS
from aquifer_broker.config.keys.remote_keys import REMOTE_DEFINITIONS
from aquifer_broker.config.keys.replication_keys import REPLICATION_DEFINITIONS
from aquifer_broker.config.keys.security_keys import SECURITY_DEFINITIONS
from aquifer_broker.config.keys.suite_keys import SUITE_DEFINITIONS
from aquifer_broker.config.keys.transaction_keys import TRANSACTION_DEFINITIONS

_NODE: Final = (
    non_negative_int(
        "node.id",
        None,
        (
            "Unique id of this broker. It is required, except for stateless brokers, which are "
            "assigned ids from 1000000000 up."
        ),
        aliases=("broker.id",),
    ),
    boolean(
        "broker.stateless",
        False,
        (
            "Makes the broker stateless: it holds no replicas or persistent data, and serves only "
            "coordinated topics. The metadata service assigns the broker's id."
        ),
    ),
    define(
        "aquifer.broker.workers",
        ConfigType.INT,
        1,
        (
            "Number of stateless brokers to start together as worker processes, each of which "
            "uses one core. Worker N, counted from 0, adds N to every configured port. Limits, "
            "memory budgets and PUT rates apply to each worker separately."
        ),
        validator=between(1, 64),
    ),
    optional_string(
        "broker.rack", "Rack of this broker, reported to clients and used to spread replicas."
    ),
    string_list(
        "listeners",
        ("PLAINTEXT://127.0.0.1:9092",),
        (
            "Addresses on which the broker listens, as NAME://host:port. An empty host binds all "
            "interfaces, over IPv4 and IPv6, and port 0 picks a free port. A listener that is not "
            "on a loopback address needs TLS and client authentication, unless "
            "`AQUIFER_PRIVATE_NETWORK=true` is set in the environment."
        ),
        validator=not_empty,
    ),
    string_list(
        "advertised.listeners",
        (),
        "Addresses that clients connect to; defaults to `listeners`. An empty host means this machine's host name.",
    ),
    non_negative_long(
        "aquifer.advertised.dns.cache.ms",
        30_000,
        (
            "If a starting broker's advertised host name has moved to a new IP address, the "
            "broker waits this long before it joins a running cluster. The wait lets clients' "
            "DNS caches drop the old address."
        ),
    ),
    string_list(
        "listener.security.protocol.map",
        (),
        "Each listener's protocol, as NAME:PROTOCOL. A listener named after its protocol needs no entry.",
    ),
    string_list(
        "controller.listener.names",
        (),
        "Listeners of Kafka's KRaft controller. The broker neither opens nor advertises them.",
    ),
    positive_int(
        "socket.request.max.bytes",
        104_857_600,
        "Maximum request size; a larger request closes the connection.",
    ),
    positive_long(
        "queued.max.request.bytes",
        268_435_456,
        (
            "Memory for requests that are being received or processed. When it is used up, the "
            "broker reads only one request at a time."
        ),
    ),
    *CONNECTION_DEFINITIONS,
    positive_long(
        "connections.max.idle.ms", 600_000, "Idle connections are closed after this time."
    ),
    define(
        "fetch.max.bytes",
        ConfigType.INT,
        57_671_680,
        "Maximum bytes of records in a fetch response.",
        validator=at_least(1024),
    ),
    positive_int(
        "request.timeout.ms", 30_000, "Timeout of the broker's requests to the metadata service."
    ),
)

_TOPICS: Final = (
    boolean(
        "auto.leader.rebalance.enable",
        True,
        (
            "Whether this broker automatically takes back the leadership of partitions for which "
            "it is the preferred leader."
        ),
    ),
    positive_long(
        "leader.imbalance.check.interval.seconds",
        300,
        (
            "Interval at which the broker checks whether it should take back the leadership of "
            "any partition for which it is the preferred leader."
        ),
    ),
    positive_int(
        "max.request.partition.size.limit",
        2000,
        "Maximum number of partitions in one DescribeTopicPartitions response.",
    ),
    positive_long(
        "replica.alter.log.dirs.io.max.bytes.per.second",
        2**63 - 1,
        (
            "Limit on the total bytes per second at which replicas are moved between this "
            "broker's log directories."
        ),
        dynamic=True,
    ),
    positive_int(
        "num.partitions",
        1,
        (
            "Default number of partitions of a new topic. If brokers have different values, the "
            "cluster uses the highest."
        ),
    ),
    define(
        "default.replication.factor",
        ConfigType.INT,
        1,
        (
            "Default replication factor of a new topic. If the brokers with disks have different "
            "values, the cluster uses the highest."
        ),
        validator=between(1, 32_767),
    ),
    boolean(
        "auto.create.topics.enable",
        True,
        "Whether an unknown topic is created when a Metadata request names it.",
    ),
    boolean("delete.topic.enable", True, "Whether topics can be deleted."),
)

_GROUPS: Final = (
    non_negative_int(
        "group.min.session.timeout.ms",
        6_000,
        "Minimum session timeout that a consumer may request.",
    ),
    non_negative_int(
        "group.max.session.timeout.ms",
        1_800_000,
        "Maximum session timeout that a consumer may request.",
    ),
    non_negative_int(
        "group.initial.rebalance.delay.ms",
        3_000,
        "How long a new group waits for more members before its first rebalance.",
    ),
    positive_int(
        "group.max.size",
        INT_MAX,
        "Maximum number of members in a group that uses the classic rebalance protocol.",
    ),
    non_negative_int(
        "offset.metadata.max.bytes", 4_096, "Maximum size of the metadata committed with an offset."
    ),
    positive_int(
        "offsets.retention.minutes",
        10_080,
        (
            "How long a committed offset is kept. An offset never expires while its group "
            "subscribes to the topic. If the group becomes empty, its offsets are kept for this "
            "long after that."
        ),
    ),
    positive_long(
        "offsets.retention.check.interval.ms",
        600_000,
        (
            "Interval between checks for expired offsets and unused groups. A broker that has "
            "just become a group's coordinator waits this long before it deletes any of the "
            "group's data."
        ),
    ),
)

BROKER_DEFINITIONS: Final[tuple[Definition, ...]] = (
    *_NODE,
    *SECURITY_DEFINITIONS,
    *_TOPICS,
    *LOG_DEFINITIONS,
    *REPLICATION_DEFINITIONS,
    *DISKLESS_DEFINITIONS,
    *_GROUPS,
    *GROUP_BROKER_DEFINITIONS,
    *TRANSACTION_DEFINITIONS,
    *QUOTA_DEFINITIONS,
    *REMOTE_DEFINITIONS,
    *SUITE_DEFINITIONS,
)
"""In the order of the generated reference."""

DEFINITIONS_BY_NAME: Final = {
    name: definition
    for definition in BROKER_DEFINITIONS
    for name in (definition.name, *definition.aliases)
}
"""Each definition under its name and under each of its aliases."""


def definition_of(key: str) -> Definition | None:
    """The definition of a key, which may be a listener's limit on connections."""
    return DEFINITIONS_BY_NAME.get(key) or listener_limit_definition(key)
