"""All handlers by API."""

from functools import partial

from aquifer_broker.handlers import metadata
from aquifer_broker.handlers.admin import configs, controller, leadership, log_dirs, topics
from aquifer_broker.handlers.admin.acls import AclHandlers
from aquifer_broker.handlers.admin.client_quotas import ClientQuotaHandlers
from aquifer_broker.handlers.admin.config_resources import ListConfigResourcesHandler
from aquifer_broker.handlers.admin.delegation_tokens import refuse_token_request
from aquifer_broker.handlers.admin.records import DeleteRecordsHandler, OffsetForLeaderEpochHandler
from aquifer_broker.handlers.admin.scram_credentials import ScramCredentialHandlers
from aquifer_broker.handlers.admin.topic_creation import TopicCreation
from aquifer_broker.handlers.authorization.guard import authorized
from aquifer_broker.handlers.authorization.protection import protecting
from aquifer_broker.handlers.fetch.backoff import FetchBackoff
from aquifer_broker.handlers.fetch.forwarding import LeaderForwarding
from aquifer_broker.handlers.fetch.handler import FetchHandler
from aquifer_broker.handlers.fetch.list_offsets import ListOffsetsHandler
from aquifer_broker.handlers.fetch.session_cache import SessionCache
from aquifer_broker.handlers.groups import classic, offsets
from aquifer_broker.handlers.groups.admin import (
    DeleteGroupsHandler,
    DescribeGroupsHandler,
    ListGroupsHandler,
)
from aquifer_broker.handlers.groups.heartbeats import GroupDescribeHandlers, GroupHeartbeatHandlers
from aquifer_broker.handlers.produce.handler import ProduceHandler
from aquifer_broker.handlers.read_only import refusals
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.handlers.share.fetch import ShareHandlers
from aquifer_broker.handlers.share.offsets import ShareOffsetsHandlers
from aquifer_broker.handlers.throttling import (
    throttled_fetch,
    throttled_produce,
    throttled_share_fetch,
)
from aquifer_broker.handlers.transactions.admin import (
    DescribeProducersHandler,
    DescribeTransactionsHandler,
    ListTransactionsHandler,
)
from aquifer_broker.handlers.transactions.handler import (
    AddOffsetsToTxnHandler,
    AddPartitionsToTxnHandler,
    EndTxnHandler,
    TxnOffsetCommitHandler,
    WriteTxnMarkersHandler,
)
from aquifer_broker.handlers.transactions.producers import InitProducerIdHandler
from aquifer_broker.protocol.dispatch import AnyHandler
from aquifer_broker.protocol.messages import apis
from aquifer_broker.protocol.versions import ApiKey


def build_handlers(services: BrokerServices, creation: TopicCreation) -> dict[ApiKey, AnyHandler]:
    """Returns the handler of every supported API, each wrapped in its authorization rule.

    On a read replica, the handlers that would write are replaced by refusals.
    """
    sessions = SessionCache(services)
    unguarded = _handlers(services, creation, sessions)
    if services.source_cluster_id is not None:
        unguarded |= refusals(services.source_cluster_id)
    handlers = {
        api_key: authorized(services, api_key, handler) for api_key, handler in unguarded.items()
    }
    # Throttling and backoff wrap the authorization, so that denied requests are delayed too.
    produce = throttled_produce(services, handlers[ApiKey.PRODUCE])
    fetch = throttled_fetch(services, FetchBackoff(handlers[ApiKey.FETCH]))
    share_fetch = throttled_share_fetch(services, handlers[ApiKey.SHARE_FETCH])
    handlers.update(
        [
            apis.PRODUCE.served_by(produce),
            apis.FETCH.served_by(partial(sessions.serve, fetch)),
            apis.SHARE_FETCH.served_by(share_fetch),
        ]
    )
    return handlers


def _handlers(
    services: BrokerServices, creation: TopicCreation, sessions: SessionCache
) -> dict[ApiKey, AnyHandler]:
    """Returns the handler of every supported API, without authorization rules or throttling."""
    acls, credentials = AclHandlers(services.security), ScramCredentialHandlers(services.security)
    shares, share_offsets = ShareHandlers(services), ShareOffsetsHandlers(services)
    quotas = ClientQuotaHandlers(services.quotas)
    heartbeats, descriptions = GroupHeartbeatHandlers(services), GroupDescribeHandlers(services)
    return dict(
        [
            apis.PRODUCE.served_by(ProduceHandler(services)),
            apis.FETCH.served_by(protecting(services, FetchHandler(services, sessions))),
            apis.LIST_OFFSETS.served_by(LeaderForwarding(services, ListOffsetsHandler(services))),
            apis.METADATA.served_by(metadata.MetadataHandler(services, creation)),
            apis.OFFSET_COMMIT.served_by(offsets.OffsetCommitHandler(services)),
            apis.OFFSET_FETCH.served_by(offsets.OffsetFetchHandler(services)),
            apis.FIND_COORDINATOR.served_by(classic.FindCoordinatorHandler(services)),
            apis.JOIN_GROUP.served_by(classic.JoinGroupHandler(services)),
            apis.HEARTBEAT.served_by(classic.HeartbeatHandler(services)),
            apis.LEAVE_GROUP.served_by(classic.LeaveGroupHandler(services)),
            apis.SYNC_GROUP.served_by(classic.SyncGroupHandler(services)),
            apis.DESCRIBE_GROUPS.served_by(DescribeGroupsHandler(services)),
            apis.LIST_GROUPS.served_by(ListGroupsHandler(services)),
            apis.API_VERSIONS.served_by(metadata.ApiVersionsHandler()),
            apis.CREATE_TOPICS.served_by(topics.CreateTopicsHandler(services, creation)),
            apis.DELETE_TOPICS.served_by(topics.DeleteTopicsHandler(services)),
            apis.DELETE_RECORDS.served_by(
                LeaderForwarding(services, DeleteRecordsHandler(services))
            ),
            apis.INIT_PRODUCER_ID.served_by(InitProducerIdHandler(services)),
            apis.OFFSET_FOR_LEADER_EPOCH.served_by(
                LeaderForwarding(services, OffsetForLeaderEpochHandler(services))
            ),
            apis.ADD_PARTITIONS_TO_TXN.served_by(AddPartitionsToTxnHandler(services)),
            apis.ADD_OFFSETS_TO_TXN.served_by(AddOffsetsToTxnHandler(services)),
            apis.END_TXN.served_by(EndTxnHandler(services)),
            apis.WRITE_TXN_MARKERS.served_by(WriteTxnMarkersHandler(services)),
            apis.TXN_OFFSET_COMMIT.served_by(TxnOffsetCommitHandler(services)),
            apis.DESCRIBE_CONFIGS.served_by(configs.DescribeConfigsHandler(services)),
            apis.ALTER_CONFIGS.served_by(configs.AlterConfigsHandler(services)),
            apis.ALTER_REPLICA_LOG_DIRS.served_by(log_dirs.AlterReplicaLogDirsHandler(services)),
            apis.DESCRIBE_LOG_DIRS.served_by(log_dirs.DescribeLogDirsHandler(services)),
            apis.CREATE_PARTITIONS.served_by(topics.CreatePartitionsHandler(services)),
            apis.DELETE_GROUPS.served_by(DeleteGroupsHandler(services)),
            apis.UNREGISTER_BROKER.served_by(leadership.UnregisterBrokerHandler(services)),
            apis.ELECT_LEADERS.served_by(leadership.ElectLeadersHandler(services)),
            apis.INCREMENTAL_ALTER_CONFIGS.served_by(
                configs.IncrementalAlterConfigsHandler(services)
            ),
            apis.ALTER_PARTITION_REASSIGNMENTS.served_by(
                leadership.AlterPartitionReassignmentsHandler(services)
            ),
            apis.LIST_PARTITION_REASSIGNMENTS.served_by(
                leadership.ListPartitionReassignmentsHandler(services)
            ),
            apis.OFFSET_DELETE.served_by(offsets.OffsetDeleteHandler(services)),
            apis.DESCRIBE_QUORUM.served_by(controller.DescribeQuorumHandler(services)),
            apis.UPDATE_FEATURES.served_by(controller.update_features),
            apis.ADD_RAFT_VOTER.served_by(controller.refuse_voter_change),
            apis.REMOVE_RAFT_VOTER.served_by(controller.refuse_voter_change),
            apis.DESCRIBE_CLUSTER.served_by(metadata.DescribeClusterHandler(services)),
            apis.DESCRIBE_PRODUCERS.served_by(DescribeProducersHandler(services)),
            apis.DESCRIBE_TRANSACTIONS.served_by(DescribeTransactionsHandler(services)),
            apis.LIST_TRANSACTIONS.served_by(ListTransactionsHandler(services)),
            apis.CONSUMER_GROUP_HEARTBEAT.served_by(heartbeats.consumer),
            apis.CONSUMER_GROUP_DESCRIBE.served_by(descriptions.consumer),
            apis.LIST_CONFIG_RESOURCES.served_by(ListConfigResourcesHandler(services)),
            apis.DESCRIBE_TOPIC_PARTITIONS.served_by(
                metadata.DescribeTopicPartitionsHandler(services)
            ),
            apis.SHARE_GROUP_HEARTBEAT.served_by(heartbeats.share),
            apis.SHARE_GROUP_DESCRIBE.served_by(descriptions.share),
            apis.SHARE_FETCH.served_by(protecting(services, shares.fetch)),
            apis.SHARE_ACKNOWLEDGE.served_by(shares.acknowledge),
            apis.DESCRIBE_SHARE_GROUP_OFFSETS.served_by(share_offsets.describe),
            apis.ALTER_SHARE_GROUP_OFFSETS.served_by(share_offsets.alter),
            apis.DELETE_SHARE_GROUP_OFFSETS.served_by(share_offsets.delete),
            apis.SASL_HANDSHAKE.served_by(services.security.authenticator.handshake),
            apis.SASL_AUTHENTICATE.served_by(services.security.authenticator.authenticate),
            apis.CREATE_DELEGATION_TOKEN.served_by(refuse_token_request),
            apis.RENEW_DELEGATION_TOKEN.served_by(refuse_token_request),
            apis.EXPIRE_DELEGATION_TOKEN.served_by(refuse_token_request),
            apis.DESCRIBE_DELEGATION_TOKEN.served_by(refuse_token_request),
            apis.DESCRIBE_ACLS.served_by(acls.describe),
            apis.CREATE_ACLS.served_by(acls.create),
            apis.DELETE_ACLS.served_by(acls.delete),
            apis.DESCRIBE_CLIENT_QUOTAS.served_by(quotas.describe),
            apis.ALTER_CLIENT_QUOTAS.served_by(quotas.alter),
            apis.DESCRIBE_USER_SCRAM_CREDENTIALS.served_by(credentials.describe),
            apis.ALTER_USER_SCRAM_CREDENTIALS.served_by(credentials.alter),
        ]
    )
