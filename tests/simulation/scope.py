"""Sorts every subcommand and Kafka API: it is simulated, it changes no state, or it is left out for a reason.

A test fails for one that is missing here, and the enumeration fails if it does not reach a simulated one.
"""

SIMULATED = """
produce, consume, rebalance, scrub, topics create, topics delete, topics alter, trash restore,
trash empty, store waive, partitions run-task, partitions pause, partitions resume, groups reset,
transactions abort, transactions commit, brokers drain, brokers remove, brokers accept-loss,
link create, link alter, link catch-up, link promote, link unfence, link delete, access confirm,
metadata rebuild, metadata confirm, kafka forget,
PRODUCE, OFFSET_COMMIT, JOIN_GROUP, HEARTBEAT, LEAVE_GROUP, SYNC_GROUP, CREATE_TOPICS,
DELETE_TOPICS, DELETE_RECORDS, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, ADD_OFFSETS_TO_TXN, END_TXN,
TXN_OFFSET_COMMIT, CREATE_ACLS, DELETE_GROUPS, ELECT_LEADERS, INCREMENTAL_ALTER_CONFIGS,
ALTER_PARTITION_REASSIGNMENTS, OFFSET_DELETE, SHARE_GROUP_HEARTBEAT, SHARE_FETCH, SHARE_ACKNOWLEDGE
"""

READ_ONLY = """
status, console, why, cost, topics list, topics describe, trash list, segments list,
segments describe, segments history, segments verify, segments warm, partitions list,
partitions describe, partitions pauses, groups list, groups describe, brokers list, link status,
link list, link verify, kafka check, kafka segments, users list, acls list, acls explain,
quotas list, keys usage,
FETCH, LIST_OFFSETS, METADATA, OFFSET_FETCH, FIND_COORDINATOR, DESCRIBE_GROUPS, LIST_GROUPS,
SASL_HANDSHAKE, SASL_AUTHENTICATE, API_VERSIONS, OFFSET_FOR_LEADER_EPOCH, DESCRIBE_ACLS,
DESCRIBE_CONFIGS, DESCRIBE_LOG_DIRS, DESCRIBE_DELEGATION_TOKEN, LIST_PARTITION_REASSIGNMENTS,
DESCRIBE_CLIENT_QUOTAS, DESCRIBE_USER_SCRAM_CREDENTIALS, DESCRIBE_QUORUM, DESCRIBE_CLUSTER,
DESCRIBE_PRODUCERS, DESCRIBE_TRANSACTIONS, LIST_TRANSACTIONS, CONSUMER_GROUP_DESCRIBE,
LIST_CONFIG_RESOURCES, DESCRIBE_TOPIC_PARTITIONS, SHARE_GROUP_DESCRIBE,
DESCRIBE_SHARE_GROUP_OFFSETS
"""

LEFT_OUT = {
    "They change who may do what, and no record or offset. The simulation has no TLS or logins.": """
        users create, users delete, acls create, acls delete, quotas create, quotas delete,
        DELETE_ACLS, ALTER_CLIENT_QUOTAS, ALTER_USER_SCRAM_CREDENTIALS""",
    "The rules search the bucket for the bytes of records, so it is not encrypted.": "keys rewrap",
    "They need Kafka's metadata topic, and librdkafka's threads.": "metadata import, metadata export",
    (
        "Each simulated cluster has one store, which is its own and has no S3 protocol to check."
    ): "store adopt, store share, store check",
    "It only writes local files, and the simulation has no TLS.": "secure",
    "It only dismisses a finding.": "services forget",
    "It only names `trash restore`.": "topics restore",
    "The consumers of the simulated read replicas have no group.": "groups copy",
    "Its only change, --release, gives up a topic that no database knows. No event leaves one.": "wal",
    "A simulated command makes the same change in the metadata service.": """
        ALTER_CONFIGS, CREATE_PARTITIONS, UNREGISTER_BROKER""",
    (
        "Brokers send it to each other for every simulated transaction. Operators use "
        "`aquifer transactions`."
    ): "WRITE_TXN_MARKERS",
    "A simulated broker has one log directory.": "ALTER_REPLICA_LOG_DIRS",
    (
        "The application joins with the classic protocol. Both protocols commit offsets in the "
        "same way."
    ): "CONSUMER_GROUP_HEARTBEAT",
    "The simulated share groups read from the start, and nobody moves them.": """
        ALTER_SHARE_GROUP_OFFSETS, DELETE_SHARE_GROUP_OFFSETS""",
    "Broker nodes refuse to change anything with them.": """
        CREATE_DELEGATION_TOKEN, RENEW_DELEGATION_TOKEN, EXPIRE_DELEGATION_TOKEN, UPDATE_FEATURES,
        ADD_RAFT_VOTER, REMOVE_RAFT_VOTER""",
}


def names_in(*lists):
    return [name.strip() for each in lists for name in each.split(",")]
