"""The rule of every API. A broker does not start if one is missing."""

from collections.abc import Mapping
from typing import Any, Final

from aquifer_core.cluster_metadata.access import Operation

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.handlers.authorization.rules import (
    configs,
    groups,
    offsets,
    topics,
    transactions,
)
from aquifer_broker.handlers.authorization.rules.parts import (
    Rule,
    denies_with,
    on_cluster,
    on_group,
    on_transaction,
    requires,
    unrestricted,
)
from aquifer_broker.protocol.dispatch import Api
from aquifer_broker.protocol.messages import apis
from aquifer_broker.protocol.versions import ApiKey

_READ_GROUP: Final = on_group(Operation.READ)
_DELETE_GROUP: Final = on_group(Operation.DELETE)
_WRITE_TRANSACTION: Final = on_transaction(Operation.WRITE)
_ALTER_CLUSTER: Final = on_cluster(Operation.ALTER)
_DESCRIBE_CLUSTER: Final = on_cluster(Operation.DESCRIBE)
_DESCRIBE_CLUSTER_CONFIGS: Final = on_cluster(Operation.DESCRIBE_CONFIGS)

type _AnyRule = Rule[Any, Any]


def _rule[Body, Response](
    api: Api[Body, Response], rule: Rule[Body, Response]
) -> tuple[ApiKey, _AnyRule]:
    """Returns an entry of the tables. Here mypy checks that the rule is for this API's messages."""
    return api.key, rule


ADMINISTRATIVE_RULES: Final[Mapping[ApiKey, _AnyRule]] = dict(
    [
        _rule(apis.CREATE_TOPICS, topics.create_topics),
        _rule(apis.DELETE_TOPICS, topics.delete_topics),
        _rule(apis.CREATE_PARTITIONS, topics.CREATE_PARTITIONS),
        _rule(apis.DELETE_RECORDS, topics.DELETE_RECORDS),
        _rule(apis.DELETE_GROUPS, groups.DELETE_GROUPS),
        _rule(apis.OFFSET_DELETE, requires(_DELETE_GROUP, then=offsets.DELETE)),
        _rule(
            apis.ALTER_SHARE_GROUP_OFFSETS, requires(_READ_GROUP, then=offsets.ALTER_SHARE_OFFSETS)
        ),
        _rule(
            apis.DELETE_SHARE_GROUP_OFFSETS,
            requires(_DELETE_GROUP, then=offsets.DELETE_SHARE_OFFSETS),
        ),
        _rule(apis.WRITE_TXN_MARKERS, transactions.WRITE_MARKERS),
        _rule(apis.ALTER_CONFIGS, configs.ALTER_CONFIGS),
        _rule(apis.INCREMENTAL_ALTER_CONFIGS, configs.INCREMENTAL_ALTER_CONFIGS),
        _rule(apis.ALTER_REPLICA_LOG_DIRS, denies_with(denials.moves, _ALTER_CLUSTER)),
        _rule(apis.UNREGISTER_BROKER, requires(_ALTER_CLUSTER)),
        _rule(apis.UPDATE_FEATURES, requires(_ALTER_CLUSTER)),
        _rule(apis.ADD_RAFT_VOTER, requires(_ALTER_CLUSTER)),
        _rule(apis.REMOVE_RAFT_VOTER, requires(_ALTER_CLUSTER)),
        _rule(apis.ELECT_LEADERS, denies_with(denials.elections, _ALTER_CLUSTER)),
        _rule(
            apis.ALTER_PARTITION_REASSIGNMENTS, denies_with(denials.reassignments, _ALTER_CLUSTER)
        ),
        _rule(apis.CREATE_ACLS, denies_with(denials.created_acls, _ALTER_CLUSTER)),
        _rule(apis.DELETE_ACLS, denies_with(denials.deleted_acls, _ALTER_CLUSTER)),
        _rule(apis.ALTER_USER_SCRAM_CREDENTIALS, denies_with(denials.credentials, _ALTER_CLUSTER)),
        _rule(
            apis.ALTER_CLIENT_QUOTAS,
            denies_with(denials.quotas, on_cluster(Operation.ALTER_CONFIGS)),
        ),
    ]
)
"""The rules of the requests that are audited even when they are allowed."""

RULES: Final[Mapping[ApiKey, _AnyRule]] = dict(
    [
        *ADMINISTRATIVE_RULES.items(),
        _rule(apis.API_VERSIONS, unrestricted),
        _rule(apis.SASL_HANDSHAKE, unrestricted),
        _rule(apis.SASL_AUTHENTICATE, unrestricted),
        _rule(apis.DESCRIBE_CLUSTER, unrestricted),
        _rule(apis.CREATE_DELEGATION_TOKEN, unrestricted),
        _rule(apis.RENEW_DELEGATION_TOKEN, unrestricted),
        _rule(apis.EXPIRE_DELEGATION_TOKEN, unrestricted),
        _rule(apis.DESCRIBE_DELEGATION_TOKEN, unrestricted),
        _rule(apis.PRODUCE, topics.produce),
        _rule(apis.FETCH, topics.fetch),
        _rule(apis.METADATA, topics.metadata),
        _rule(apis.DESCRIBE_TOPIC_PARTITIONS, topics.describe_topic_partitions),
        _rule(apis.LIST_OFFSETS, topics.LIST_OFFSETS),
        _rule(apis.OFFSET_FOR_LEADER_EPOCH, topics.OFFSET_FOR_LEADER_EPOCH),
        _rule(apis.DESCRIBE_PRODUCERS, transactions.DESCRIBE_PRODUCERS),
        _rule(apis.FIND_COORDINATOR, groups.find_coordinator),
        _rule(apis.JOIN_GROUP, requires(_READ_GROUP)),
        _rule(apis.SYNC_GROUP, requires(_READ_GROUP)),
        _rule(apis.HEARTBEAT, requires(_READ_GROUP)),
        _rule(apis.LEAVE_GROUP, requires(_READ_GROUP)),
        _rule(apis.OFFSET_COMMIT, offsets.COMMIT.requiring(_READ_GROUP)),
        _rule(apis.OFFSET_FETCH, offsets.fetch),
        _rule(apis.LIST_GROUPS, groups.list_groups),
        _rule(apis.DESCRIBE_GROUPS, groups.DESCRIBE_GROUPS),
        _rule(apis.CONSUMER_GROUP_HEARTBEAT, requires(_READ_GROUP, then=groups.subscription)),
        _rule(apis.CONSUMER_GROUP_DESCRIBE, groups.describe_consumer_groups),
        _rule(apis.SHARE_GROUP_HEARTBEAT, requires(_READ_GROUP, then=groups.subscription)),
        _rule(apis.SHARE_GROUP_DESCRIBE, groups.describe_share_groups),
        _rule(apis.SHARE_FETCH, requires(_READ_GROUP, then=groups.share_session)),
        _rule(apis.SHARE_ACKNOWLEDGE, requires(_READ_GROUP, then=groups.share_session)),
        _rule(apis.DESCRIBE_SHARE_GROUP_OFFSETS, offsets.describe_share_offsets),
        _rule(apis.INIT_PRODUCER_ID, requires(transactions.check_producer)),
        _rule(apis.ADD_PARTITIONS_TO_TXN, transactions.add_partitions),
        _rule(apis.ADD_OFFSETS_TO_TXN, requires(_WRITE_TRANSACTION, _READ_GROUP)),
        _rule(
            apis.TXN_OFFSET_COMMIT,
            offsets.TRANSACTIONAL_COMMIT.requiring(_WRITE_TRANSACTION, _READ_GROUP),
        ),
        _rule(apis.END_TXN, requires(_WRITE_TRANSACTION)),
        _rule(apis.DESCRIBE_TRANSACTIONS, transactions.describe_transactions),
        _rule(apis.LIST_TRANSACTIONS, transactions.list_transactions),
        _rule(apis.DESCRIBE_CONFIGS, configs.DESCRIBE_CONFIGS),
        _rule(apis.LIST_CONFIG_RESOURCES, requires(_DESCRIBE_CLUSTER_CONFIGS)),
        _rule(apis.DESCRIBE_CLIENT_QUOTAS, requires(_DESCRIBE_CLUSTER_CONFIGS)),
        _rule(apis.DESCRIBE_LOG_DIRS, requires(_DESCRIBE_CLUSTER)),
        _rule(apis.LIST_PARTITION_REASSIGNMENTS, requires(_DESCRIBE_CLUSTER)),
        _rule(apis.DESCRIBE_QUORUM, requires(_DESCRIBE_CLUSTER)),
        _rule(apis.DESCRIBE_ACLS, requires(_DESCRIBE_CLUSTER)),
        _rule(apis.DESCRIBE_USER_SCRAM_CREDENTIALS, requires(_DESCRIBE_CLUSTER)),
    ]
)
