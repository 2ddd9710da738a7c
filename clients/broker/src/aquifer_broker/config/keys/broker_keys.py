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
    define(
        "node.id",
        ConfigType.INT,
        None,
        "Unique id of this broker. Required, except for stateless brokers, which get ids from 1000000000 up.",
        aliases=("broker.id",),
        validator=at_least(0),
    ),
    define(
        "broker.stateless",
        ConfigType.BOOLEAN,
        False,
        "Makes this a broker without replicas or persistent data, which serves only coordinated topics. The metadata service assigns its id.",
    ),
    define(
        "aquifer.broker.workers",
        ConfigType.INT,
        1,
        "Number of stateless brokers to run as one unit, each on a core. Worker N adds N to every port. Limits, memory and PUTs count per worker.",
        validator=between(1, 64),
    ),
    define(
        "broker.rack",
        ConfigType.STRING,
        None,
        "Rack of this broker, reported to clients and used to spread replicas.",
    ),
    define(
        "listeners",
        ConfigType.LIST,
        ("PLAINTEXT://:9092",),
        "Listeners as NAME://host:port. An empty host binds all interfaces, over IPv4 and IPv6; port 0 picks a free port.",
        validator=not_empty,
    ),
    define(
        "advertised.listeners",
        ConfigType.LIST,
        (),
        "Addresses that clients connect to; defaults to `listeners`. An empty host means this machine's host name.",
    ),
    define(
        "aquifer.advertised.dns.cache.ms",
        ConfigType.LONG,
        30_000,
        "How long a broker whose name has a new address waits before it joins running brokers.",
        validator=at_least(0),
    ),
    define(
        "listener.security.protocol.map",
        ConfigType.LIST,
        (),
        "Each listener's protocol, as NAME:PROTOCOL. A listener named after its protocol needs no entry.",
    ),
    define(
        "controller.listener.names",
        ConfigType.LIST,
        (),
        "Listeners of Kafka's KRaft controller. The broker neither opens nor advertises them.",
    ),
    define(
        "socket.request.max.bytes",
        ConfigType.INT,
        104_857_600,
        "Maximum request size; a larger request closes the connection.",
        validator=at_least(1),
    ),
    define(
        "queued.max.request.bytes",
        ConfigType.LONG,
        268_435_456,
        "Memory for requests in flight. When it is full, the broker reads one request at a time.",
        validator=at_least(1),
    ),
    *CONNECTION_DEFINITIONS,
    define(
        "connections.max.idle.ms",
        ConfigType.LONG,
        600_000,
        "Idle connections are closed after this time.",
        validator=at_least(1),
    ),
    define(
        "fetch.max.bytes",
        ConfigType.INT,
        57_671_680,
        "Maximum bytes of records in a fetch response.",
        validator=at_least(1024),
    ),
    define(
        "request.timeout.ms",
        ConfigType.INT,
        30_000,
        "Timeout of the broker's requests to other services.",
        validator=at_least(1),
    ),
)

_TOPICS: Final = (
    define(
        "auto.leader.rebalance.enable",
        ConfigType.BOOLEAN,
        True,
        "Whether this broker takes back the partitions whose preferred leader it is.",
    ),
    define(
        "leader.imbalance.check.interval.seconds",
        ConfigType.LONG,
        300,
        "How often to take back preferred leadership.",
        validator=at_least(1),
    ),
    define(
        "max.request.partition.size.limit",
        ConfigType.INT,
        2000,
        "Maximum number of partitions in one DescribeTopicPartitions response.",
        validator=at_least(1),
    ),
    define(
        "replica.alter.log.dirs.io.max.bytes.per.second",
        ConfigType.LONG,
        2**63 - 1,
        "Rate limit shared by all moves between log directories.",
        validator=at_least(1),
        dynamic=True,
    ),
    define(
        "num.partitions",
        ConfigType.INT,
        1,
        "Default number of partitions of a new topic. The cluster uses the highest value of its brokers.",
        validator=at_least(1),
    ),
    define(
        "default.replication.factor",
        ConfigType.INT,
        1,
        "Default replication factor of a new topic. The cluster uses the highest value of its brokers with a disk.",
        validator=between(1, 32_767),
    ),
    define(
        "auto.create.topics.enable",
        ConfigType.BOOLEAN,
        True,
        "Whether a Metadata request for an unknown topic creates it.",
    ),
    define("delete.topic.enable", ConfigType.BOOLEAN, True, "Whether topics can be deleted."),
)

_GROUPS: Final = (
    define(
        "group.min.session.timeout.ms",
        ConfigType.INT,
        6_000,
        "Minimum session timeout that a consumer may request.",
        validator=at_least(0),
    ),
    define(
        "group.max.session.timeout.ms",
        ConfigType.INT,
        1_800_000,
        "Maximum session timeout that a consumer may request.",
        validator=at_least(0),
    ),
    define(
        "group.initial.rebalance.delay.ms",
        ConfigType.INT,
        3_000,
        "How long a new group waits for more members before its first rebalance.",
        validator=at_least(0),
    ),
    define(
        "group.max.size",
        ConfigType.INT,
        INT_MAX,
        "Maximum number of members in a group.",
        validator=at_least(1),
    ),
    define(
        "offset.metadata.max.bytes",
        ConfigType.INT,
        4_096,
        "Maximum size of the metadata committed with an offset.",
        validator=at_least(0),
    ),
    define(
        "offsets.retention.minutes",
        ConfigType.INT,
        10_080,
        "How long a committed offset is kept. It stays longer while its group subscribes to the topic, or has been empty for less than this.",
        validator=at_least(1),
    ),
    define(
        "offsets.retention.check.interval.ms",
        ConfigType.LONG,
        600_000,
        "Interval between checks for expired offsets and unused groups. A group's new coordinator waits this long before it deletes anything.",
        validator=at_least(1),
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
