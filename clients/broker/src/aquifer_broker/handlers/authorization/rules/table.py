"""The rule of every API. A broker does not start if one is missing."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.cluster_metadata.access import Operation

from aquifer_broker.handlers.authorization.rules import cluster, groups, topics, transactions
from aquifer_broker.handlers.authorization.rules.parts import (
    ElementRule,
    Rule,
    error_only,
    failed_partitions,
    failed_topic,
    on_cluster,
    on_group,
    on_topic,
    on_transaction,
    requires,
    unrestricted,
)
from aquifer_broker.protocol.versions import ApiKey

_READ_GROUP: Final = on_group(Operation.READ)
_DELETE_GROUP: Final = on_group(Operation.DELETE)
_READ_TOPIC: Final = on_topic(Operation.READ)
_WRITE_TRANSACTION: Final = on_transaction(Operation.WRITE)
_ALTER_CLUSTER: Final = on_cluster(Operation.ALTER)
_DESCRIBE_CLUSTER: Final = on_cluster(Operation.DESCRIBE)
_COMMIT: Final = ElementRule(_READ_TOPIC, failed_partitions())

ADMINISTRATIVE_RULES: Final[Mapping[ApiKey, Rule]] = {
    ApiKey.CREATE_TOPICS: topics.create_topics,
    ApiKey.DELETE_TOPICS: topics.delete_topics,
    ApiKey.CREATE_PARTITIONS: ElementRule(
        on_topic(Operation.ALTER), failed_topic, response_field="results"
    ),
    ApiKey.DELETE_RECORDS: ElementRule(
        on_topic(Operation.DELETE), failed_partitions(low_watermark=-1)
    ),
    ApiKey.DELETE_GROUPS: ElementRule(
        _DELETE_GROUP, groups.failed_group, "groups_names", "results"
    ),
    ApiKey.OFFSET_DELETE: requires(
        _DELETE_GROUP, then=ElementRule(_READ_TOPIC, failed_partitions(), always_handle=True)
    ),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: requires(
        _READ_GROUP, then=ElementRule(_READ_TOPIC, failed_partitions(), response_field="responses")
    ),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: requires(
        _DELETE_GROUP,
        then=ElementRule(_READ_TOPIC, failed_topic, response_field="responses", always_handle=True),
    ),
    ApiKey.WRITE_TXN_MARKERS: ElementRule(
        transactions.check_marker, transactions.failed_marker, "markers", "markers"
    ),
    ApiKey.ALTER_CONFIGS: cluster.configs(Operation.ALTER_CONFIGS, "responses"),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: cluster.configs(Operation.ALTER_CONFIGS, "responses"),
    ApiKey.ALTER_REPLICA_LOG_DIRS: requires(_ALTER_CLUSTER, failure=cluster.failed_moves),
    ApiKey.UNREGISTER_BROKER: requires(_ALTER_CLUSTER),
    ApiKey.UPDATE_FEATURES: requires(_ALTER_CLUSTER),
    ApiKey.ADD_RAFT_VOTER: requires(_ALTER_CLUSTER),
    ApiKey.REMOVE_RAFT_VOTER: requires(_ALTER_CLUSTER),
    ApiKey.ELECT_LEADERS: requires(_ALTER_CLUSTER, failure=cluster.failed_elections),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: requires(
        _ALTER_CLUSTER, failure=cluster.failed_reassignments
    ),
    ApiKey.CREATE_ACLS: ElementRule(_ALTER_CLUSTER, error_only, "creations", "results").requiring(
        _ALTER_CLUSTER
    ),
    ApiKey.DELETE_ACLS: ElementRule(
        _ALTER_CLUSTER, error_only, "filters", "filter_results"
    ).requiring(_ALTER_CLUSTER),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: requires(
        _ALTER_CLUSTER, failure=cluster.failed_credentials
    ),
    ApiKey.ALTER_CLIENT_QUOTAS: requires(
        on_cluster(Operation.ALTER_CONFIGS), failure=cluster.failed_quotas
    ),
}
"""The rules of the requests that are audited even when they are allowed."""

RULES: Final[Mapping[ApiKey, Rule]] = {
    **ADMINISTRATIVE_RULES,
    ApiKey.API_VERSIONS: unrestricted,
    ApiKey.SASL_HANDSHAKE: unrestricted,
    ApiKey.SASL_AUTHENTICATE: unrestricted,
    ApiKey.DESCRIBE_CLUSTER: unrestricted,
    ApiKey.CREATE_DELEGATION_TOKEN: unrestricted,
    ApiKey.RENEW_DELEGATION_TOKEN: unrestricted,
    ApiKey.EXPIRE_DELEGATION_TOKEN: unrestricted,
    ApiKey.DESCRIBE_DELEGATION_TOKEN: unrestricted,
    ApiKey.PRODUCE: topics.produce,
    ApiKey.FETCH: topics.fetch,
    ApiKey.METADATA: topics.metadata,
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: topics.describe_topic_partitions,
    ApiKey.LIST_OFFSETS: ElementRule(on_topic(Operation.DESCRIBE), failed_partitions()),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: ElementRule(
        topics.check_epoch_lookup, failed_partitions(index_field="partition")
    ),
    ApiKey.DESCRIBE_PRODUCERS: ElementRule(_READ_TOPIC, failed_partitions("partition_indexes")),
    ApiKey.FIND_COORDINATOR: groups.find_coordinator,
    ApiKey.JOIN_GROUP: requires(_READ_GROUP),
    ApiKey.SYNC_GROUP: requires(_READ_GROUP),
    ApiKey.HEARTBEAT: requires(_READ_GROUP),
    ApiKey.LEAVE_GROUP: requires(_READ_GROUP),
    ApiKey.OFFSET_COMMIT: _COMMIT.requiring(_READ_GROUP),
    ApiKey.OFFSET_FETCH: groups.offset_fetch,
    ApiKey.LIST_GROUPS: groups.list_groups,
    ApiKey.DESCRIBE_GROUPS: ElementRule(
        on_group(Operation.DESCRIBE), groups.failed_group, "groups", "groups"
    ),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: requires(_READ_GROUP, then=groups.subscription),
    ApiKey.CONSUMER_GROUP_DESCRIBE: groups.describe_members,
    ApiKey.SHARE_GROUP_HEARTBEAT: requires(_READ_GROUP, then=groups.subscription),
    ApiKey.SHARE_GROUP_DESCRIBE: groups.describe_members,
    ApiKey.SHARE_FETCH: requires(_READ_GROUP, then=groups.share_session),
    ApiKey.SHARE_ACKNOWLEDGE: requires(_READ_GROUP, then=groups.share_session),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: groups.describe_share_offsets,
    ApiKey.INIT_PRODUCER_ID: requires(transactions.check_producer),
    ApiKey.ADD_PARTITIONS_TO_TXN: transactions.add_partitions,
    ApiKey.ADD_OFFSETS_TO_TXN: requires(_WRITE_TRANSACTION, _READ_GROUP),
    ApiKey.TXN_OFFSET_COMMIT: _COMMIT.requiring(_WRITE_TRANSACTION, _READ_GROUP),
    ApiKey.END_TXN: requires(_WRITE_TRANSACTION),
    ApiKey.DESCRIBE_TRANSACTIONS: transactions.describe_transactions,
    ApiKey.LIST_TRANSACTIONS: transactions.list_transactions,
    ApiKey.DESCRIBE_CONFIGS: cluster.configs(Operation.DESCRIBE_CONFIGS, "results"),
    ApiKey.LIST_CONFIG_RESOURCES: requires(on_cluster(Operation.DESCRIBE_CONFIGS)),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: requires(on_cluster(Operation.DESCRIBE_CONFIGS)),
    ApiKey.DESCRIBE_LOG_DIRS: requires(_DESCRIBE_CLUSTER),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: requires(_DESCRIBE_CLUSTER),
    ApiKey.DESCRIBE_QUORUM: requires(_DESCRIBE_CLUSTER),
    ApiKey.DESCRIBE_ACLS: requires(_DESCRIBE_CLUSTER),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: requires(_DESCRIBE_CLUSTER),
}
