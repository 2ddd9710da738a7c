"""All handlers by API."""

from functools import partial

from aquifer_broker.coordination.assigned.values import GroupType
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
from aquifer_broker.handlers.groups.heartbeats import GroupDescribeHandler, GroupHeartbeatHandler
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
from aquifer_broker.protocol.dispatch import Handler
from aquifer_broker.protocol.versions import ApiKey


def build_handlers(services: BrokerServices, creation: TopicCreation) -> dict[ApiKey, Handler]:
    """One handler for every API of the version table, each behind its authorization rule."""
    sessions = SessionCache(services)
    unguarded = _handlers(services, creation, sessions)
    if services.source_cluster_id is not None:
        unguarded |= refusals(services.source_cluster_id)
    handlers = {
        api_key: authorized(services, api_key, handler) for api_key, handler in unguarded.items()
    }
    # Outside the rules, so that denied requests are delayed too.
    return {
        **handlers,
        ApiKey.PRODUCE: throttled_produce(services, handlers[ApiKey.PRODUCE]),
        ApiKey.FETCH: partial(
            sessions.serve, throttled_fetch(services, FetchBackoff(handlers[ApiKey.FETCH]))
        ),
        ApiKey.SHARE_FETCH: throttled_share_fetch(services, handlers[ApiKey.SHARE_FETCH]),
    }


def _handlers(
    services: BrokerServices, creation: TopicCreation, sessions: SessionCache
) -> dict[ApiKey, Handler]:
    acls, credentials = AclHandlers(services.security), ScramCredentialHandlers(services.security)
    shares, share_offsets = ShareHandlers(services), ShareOffsetsHandlers(services)
    quotas = ClientQuotaHandlers(services.quotas)
    return {
        ApiKey.PRODUCE: ProduceHandler(services),
        ApiKey.FETCH: protecting(services, FetchHandler(services, sessions)),
        ApiKey.LIST_OFFSETS: LeaderForwarding(services, ListOffsetsHandler(services)),
        ApiKey.METADATA: metadata.MetadataHandler(services, creation),
        ApiKey.OFFSET_COMMIT: offsets.OffsetCommitHandler(services),
        ApiKey.OFFSET_FETCH: offsets.OffsetFetchHandler(services),
        ApiKey.FIND_COORDINATOR: classic.FindCoordinatorHandler(services),
        ApiKey.JOIN_GROUP: classic.JoinGroupHandler(services),
        ApiKey.HEARTBEAT: classic.HeartbeatHandler(services),
        ApiKey.LEAVE_GROUP: classic.LeaveGroupHandler(services),
        ApiKey.SYNC_GROUP: classic.SyncGroupHandler(services),
        ApiKey.DESCRIBE_GROUPS: DescribeGroupsHandler(services),
        ApiKey.LIST_GROUPS: ListGroupsHandler(services),
        ApiKey.API_VERSIONS: metadata.ApiVersionsHandler(),
        ApiKey.CREATE_TOPICS: topics.CreateTopicsHandler(services, creation),
        ApiKey.DELETE_TOPICS: topics.DeleteTopicsHandler(services),
        ApiKey.DELETE_RECORDS: LeaderForwarding(services, DeleteRecordsHandler(services)),
        ApiKey.INIT_PRODUCER_ID: InitProducerIdHandler(services),
        ApiKey.OFFSET_FOR_LEADER_EPOCH: LeaderForwarding(
            services, OffsetForLeaderEpochHandler(services)
        ),
        ApiKey.ADD_PARTITIONS_TO_TXN: AddPartitionsToTxnHandler(services),
        ApiKey.ADD_OFFSETS_TO_TXN: AddOffsetsToTxnHandler(services),
        ApiKey.END_TXN: EndTxnHandler(services),
        ApiKey.WRITE_TXN_MARKERS: WriteTxnMarkersHandler(services),
        ApiKey.TXN_OFFSET_COMMIT: TxnOffsetCommitHandler(services),
        ApiKey.DESCRIBE_CONFIGS: configs.DescribeConfigsHandler(services),
        ApiKey.ALTER_CONFIGS: configs.AlterConfigsHandler(services),
        ApiKey.ALTER_REPLICA_LOG_DIRS: log_dirs.AlterReplicaLogDirsHandler(services),
        ApiKey.DESCRIBE_LOG_DIRS: log_dirs.DescribeLogDirsHandler(services),
        ApiKey.CREATE_PARTITIONS: topics.CreatePartitionsHandler(services),
        ApiKey.DELETE_GROUPS: DeleteGroupsHandler(services),
        ApiKey.UNREGISTER_BROKER: leadership.UnregisterBrokerHandler(services),
        ApiKey.ELECT_LEADERS: leadership.ElectLeadersHandler(services),
        ApiKey.INCREMENTAL_ALTER_CONFIGS: configs.IncrementalAlterConfigsHandler(services),
        ApiKey.ALTER_PARTITION_REASSIGNMENTS: leadership.AlterPartitionReassignmentsHandler(
            services
        ),
        ApiKey.LIST_PARTITION_REASSIGNMENTS: leadership.ListPartitionReassignmentsHandler(services),
        ApiKey.OFFSET_DELETE: offsets.OffsetDeleteHandler(services),
        ApiKey.DESCRIBE_QUORUM: controller.DescribeQuorumHandler(services),
        ApiKey.UPDATE_FEATURES: controller.update_features,
        ApiKey.ADD_RAFT_VOTER: controller.refuse_voter_change,
        ApiKey.REMOVE_RAFT_VOTER: controller.refuse_voter_change,
        ApiKey.DESCRIBE_CLUSTER: metadata.DescribeClusterHandler(services),
        ApiKey.DESCRIBE_PRODUCERS: DescribeProducersHandler(services),
        ApiKey.DESCRIBE_TRANSACTIONS: DescribeTransactionsHandler(services),
        ApiKey.LIST_TRANSACTIONS: ListTransactionsHandler(services),
        ApiKey.CONSUMER_GROUP_HEARTBEAT: GroupHeartbeatHandler(services, GroupType.CONSUMER),
        ApiKey.CONSUMER_GROUP_DESCRIBE: GroupDescribeHandler(services, GroupType.CONSUMER),
        ApiKey.LIST_CONFIG_RESOURCES: ListConfigResourcesHandler(services),
        ApiKey.DESCRIBE_TOPIC_PARTITIONS: metadata.DescribeTopicPartitionsHandler(services),
        ApiKey.SHARE_GROUP_HEARTBEAT: GroupHeartbeatHandler(services, GroupType.SHARE),
        ApiKey.SHARE_GROUP_DESCRIBE: GroupDescribeHandler(services, GroupType.SHARE),
        ApiKey.SHARE_FETCH: protecting(services, shares.fetch),
        ApiKey.SHARE_ACKNOWLEDGE: shares.acknowledge,
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: share_offsets.describe,
        ApiKey.ALTER_SHARE_GROUP_OFFSETS: share_offsets.alter,
        ApiKey.DELETE_SHARE_GROUP_OFFSETS: share_offsets.delete,
        ApiKey.SASL_HANDSHAKE: services.security.authenticator.handshake,
        ApiKey.SASL_AUTHENTICATE: services.security.authenticator.authenticate,
        ApiKey.CREATE_DELEGATION_TOKEN: refuse_token_request,
        ApiKey.RENEW_DELEGATION_TOKEN: refuse_token_request,
        ApiKey.EXPIRE_DELEGATION_TOKEN: refuse_token_request,
        ApiKey.DESCRIBE_DELEGATION_TOKEN: refuse_token_request,
        ApiKey.DESCRIBE_ACLS: acls.describe,
        ApiKey.CREATE_ACLS: acls.create,
        ApiKey.DELETE_ACLS: acls.delete,
        ApiKey.DESCRIBE_CLIENT_QUOTAS: quotas.describe,
        ApiKey.ALTER_CLIENT_QUOTAS: quotas.alter,
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: credentials.describe,
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS: credentials.alter,
    }
