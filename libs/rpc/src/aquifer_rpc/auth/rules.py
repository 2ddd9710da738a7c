"""The roles that may call each RPC. An RPC without a rule is denied to every caller."""

import copy
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final

from aquifer_rpc.auth.identities import Role


@dataclass(frozen=True, slots=True)
class Rule:
    """Says who may call one RPC, and how its calls are treated.

    Attributes:
        roles: The roles that may call the RPC.
        public: Whether the RPC can be called without credentials.
        audited: Whether allowed calls are audited too, not only refusals.
        redact: Returns a response without the secrets that only brokers may read.
    """

    roles: frozenset[Role]
    _: KW_ONLY
    public: bool = False
    audited: bool = False
    redact: Callable[[Any], Any] | None = None


def _without_incarnations(response: Any) -> Any:
    """Returns the response without the brokers' incarnations, and leaves the original unchanged.

    An incarnation is a secret, because a broker uses it to prove its identity to other brokers.
    """
    if response.snapshot.brokers or response.delta.brokers:
        response = copy.deepcopy(response)
        for broker in (*response.snapshot.brokers, *response.delta.brokers):
            broker.ClearField("incarnation")
    return response


_BROKER: Final = frozenset({Role.BROKER})
_COORDINATOR: Final = frozenset({Role.COORDINATOR})
_MANAGER: Final = frozenset({Role.MANAGER})
_OPERATOR: Final = frozenset({Role.OPERATOR})
_VIEWER: Final = frozenset({Role.VIEWER})
_ALL: Final = frozenset(Role)
_REPLICA: Final = frozenset({Role.REPLICA})
_ANY: Final = _ALL - _COORDINATOR - _REPLICA
"""The roles that may inspect the cluster. Coordinators and read replicas need little, so rules name them."""

_SERVICES: Final = {
    "grpc.health.v1.Health": {
        "Check": Rule(_ALL, public=True),
        "List": Rule(_ALL),
        "Watch": Rule(_ALL),
    },
    "grpc.reflection.v1alpha.ServerReflection": {"ServerReflectionInfo": Rule(_ALL)},
    "aquifer.storage.v1.RemoteStorageService": {
        "CopyLogSegmentData": Rule(_BROKER | _MANAGER),
        "FetchLogSegment": Rule(_BROKER | _MANAGER | _OPERATOR),
        "FetchRecords": Rule(_BROKER | _MANAGER | _OPERATOR | _REPLICA),
        "FetchIndex": Rule(_BROKER | _MANAGER | _OPERATOR | _REPLICA),
        "DeleteLogSegmentData": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "DeleteRemains": Rule(_MANAGER, audited=True),
        "DescribeSegment": Rule(_ANY),
        "VerifySegment": Rule(_MANAGER | _OPERATOR),
        "ListStoredSegments": Rule(_MANAGER | _OPERATOR | _VIEWER),
        "RewrapSegment": Rule(_OPERATOR, audited=True),
        "WarmSegment": Rule(_OPERATOR, audited=True),
        "CheckStore": Rule(_OPERATOR, audited=True),
        "WaiveSafeguard": Rule(_OPERATOR, audited=True),
        "GetCapabilities": Rule(_ALL),
        "ListKeyReferences": Rule(_OPERATOR | _VIEWER),
    },
    "aquifer.storage.v1.SegmentTrashService": {
        "ListTrash": Rule(_OPERATOR | _VIEWER),
        "RewrapTrash": Rule(_OPERATOR, audited=True),
        "CheckTrashRequests": Rule(_MANAGER | _OPERATOR),
    },
    "aquifer.storage.v1.WalStorageService": {
        "PutWalFile": Rule(_BROKER | _OPERATOR),
        "ReadWalFile": Rule(_BROKER | _OPERATOR),
        "ScanWalFiles": Rule(_MANAGER | _OPERATOR | _VIEWER),
        "DescribeWalFile": Rule(_ANY),
        "DeleteWalFiles": Rule(_MANAGER, audited=True),
        "RewrapWalFiles": Rule(_OPERATOR, audited=True),
    },
    "aquifer.storage.v1.ClusterManifestService": {
        "PutManifest": Rule(_MANAGER),
        "ListManifests": Rule(_MANAGER | _OPERATOR | _VIEWER),
        # Returns the ACLs.
        "GetManifest": Rule(_OPERATOR, audited=True),
        "AwaitClusterStopped": Rule(_OPERATOR, audited=True),
        "ClaimCluster": Rule(_OPERATOR, audited=True),
        "PutHandOver": Rule(_BROKER),
        "GetHandOvers": Rule(_OPERATOR, audited=True),
        "DeleteHandOvers": Rule(_MANAGER, audited=True),
        "GetKeptStartCopies": Rule(_OPERATOR, audited=True),
    },
    "aquifer.metadata.v1.RemoteLogMetadataService": {
        "AddRemoteLogSegmentMetadata": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "UpdateRemoteLogSegmentMetadata": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "RecordSegmentDeletions": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "RecordSegmentChanges": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "GetRemoteLogSegmentMetadata": Rule(_ANY | _REPLICA),
        "GetHighestOffsetForEpoch": Rule(_ANY),
        "PutRemotePartitionDeleteMetadata": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "ListPartitionDeletions": Rule(_ANY),
        "ListRemoteLogSegments": Rule(_ANY | _REPLICA),
        "GetRemoteLogSize": Rule(_ANY),
        "GetNextSegmentWithTxnIndex": Rule(_ANY),
        "GetSegmentRun": Rule(_ANY),
        "FindSegmentForTimestamp": Rule(_ANY),
        "OnPartitionLeadershipChanges": Rule(_BROKER | _MANAGER),
        "OnStopPartitions": Rule(_BROKER | _MANAGER),
        "IsReady": Rule(_BROKER | _MANAGER),
        "GetEarliestLogOffset": Rule(_ANY | _REPLICA),
        "UpdateEarliestLogOffset": Rule(_BROKER | _MANAGER | _OPERATOR, audited=True),
        "ListRetentionCandidates": Rule(_ANY),
        "SummarizePartitions": Rule(_ANY),
        "WatchPartition": Rule(_ANY),
        "GetSegmentHistory": Rule(_ANY),
        "ListRemoteLogSegmentsAt": Rule(_ANY),
        "UpdateTaskPauses": Rule(_MANAGER | _OPERATOR, audited=True),
        "ListTaskPauses": Rule(_ANY),
    },
    "aquifer.metadata.v1.SegmentWatchService": {"WatchSegments": Rule(_ANY)},
    "aquifer.metadata.v1.SegmentReplacementService": {
        "GetReplacementObstacle": Rule(_ANY),
        "BeginReplacement": Rule(_MANAGER, audited=True),
        "CommitReplacement": Rule(_MANAGER, audited=True),
    },
    "aquifer.metadata.v1.RemoteStoreService": {
        "GetStoreBinding": Rule(_ANY),
        "PutStoreBinding": Rule(_MANAGER | _OPERATOR, audited=True),
        "DescribeOwner": Rule(_ANY),
        "AdmitNewCluster": Rule(_MANAGER | _OPERATOR, audited=True),
        "SampleSegments": Rule(_ANY),
        "ListStalledDeletions": Rule(_ANY),
        "ListRemotePartitions": Rule(_ANY),
        "ListRemoteUsage": Rule(_ANY),
    },
    "aquifer.metadata.v1.TrashService": {
        "DescribeTrash": Rule(_ANY),
        "GetDisposals": Rule(_ANY),
        "ListTrashedTopics": Rule(_ANY),
        "GetTopicFates": Rule(_BROKER),
        "ReleaseDeletedTopics": Rule(_OPERATOR, audited=True),
        "GetKeptStart": Rule(_MANAGER),
        "ListKeptRecords": Rule(_MANAGER | _OPERATOR | _VIEWER),
        "RaiseKeptStarts": Rule(_MANAGER | _OPERATOR, audited=True),
        "RecordRestoredSegments": Rule(_MANAGER | _OPERATOR, audited=True),
        "CountArrivals": Rule(_MANAGER | _OPERATOR),
        "SubmitTrashRequest": Rule(_OPERATOR, audited=True),
        "ListTrashRequests": Rule(_ANY),
        "UpdateTrashRequest": Rule(_MANAGER),
    },
    "aquifer.metadata.v1.KafkaClusterService": {
        "ReportKafkaBroker": Rule(_BROKER),
        "ReportKafkaBrokerUnchanged": Rule(_BROKER),
        "ClaimKafkaTopics": Rule(_BROKER),
        "RecordEmptyTransactionIndexes": Rule(_BROKER),
        "ListKafkaBrokers": Rule(_ANY | _REPLICA),
        "ListKafkaTopics": Rule(_ANY),
        "ForgetKafkaBrokers": Rule(_OPERATOR, audited=True),
    },
    "aquifer.storage.v1.JournalMirrorService": {
        "PutMirrorObject": Rule(_COORDINATOR | _OPERATOR),
        "ListMirrorObjects": Rule(_COORDINATOR | _MANAGER | _OPERATOR | _VIEWER),
        "GetMirrorObject": Rule(_OPERATOR, audited=True),
        "ListWalBatches": Rule(_OPERATOR, audited=True),
        "DeleteMirrorObjects": Rule(_MANAGER, audited=True),
    },
    "aquifer.coordinator.v1.BatchCoordinatorService": {
        "CommitBatches": Rule(_BROKER),
        "WriteMarkers": Rule(_BROKER),
        "FollowLogs": Rule(_BROKER),
        "PollLogs": Rule(_BROKER),
        "SyncLogs": Rule(_BROKER),
    },
    "aquifer.metadata.v1.JournalService": {
        "DescribeShards": Rule(_ALL),
        "DescribeEpochUse": Rule(_ANY),
        "ClaimShards": Rule(_COORDINATOR),
        "ReleaseShard": Rule(_COORDINATOR, audited=True),
        "AppendRound": Rule(_COORDINATOR),
        "SyncJournalHead": Rule(_COORDINATOR),
        "RequireRound": Rule(_COORDINATOR),
        "ListRounds": Rule(_COORDINATOR | _OPERATOR),
        "ListCoordinatedLogs": Rule(_BROKER | _COORDINATOR),
        "GetChunks": Rule(_COORDINATOR | _OPERATOR),
        "PutCheckpoint": Rule(_COORDINATOR),
    },
    "aquifer.metadata.v1.WalMetadataService": {
        "AddWalFile": Rule(_MANAGER),
        "DescribeWal": Rule(_ANY),
        "ListWalFiles": Rule(_ANY),
        "ListWalPins": Rule(_ANY),
        "ListJournalPins": Rule(_ANY),
        "DescribeCoordinators": Rule(_ANY),
        "ListJournalFiles": Rule(_OPERATOR | _VIEWER),
        "ApplyWalReport": Rule(_MANAGER),
        "ReleaseWalTopic": Rule(_OPERATOR, audited=True),
        "RemoveWalFiles": Rule(_MANAGER, audited=True),
    },
    "aquifer.metadata.v1.ClusterMetadataService": {
        "AllocateBrokerId": Rule(_BROKER),
        "ClaimBrokerId": Rule(_BROKER),
        "RegisterBroker": Rule(_BROKER, audited=True),
        "Heartbeat": Rule(_BROKER),
        "UnregisterBroker": Rule(_BROKER, audited=True),
        "RemoveBroker": Rule(_BROKER | _OPERATOR, audited=True),
        "DescribeClocks": Rule(_ALL),
        "ReportClock": Rule(_BROKER | _COORDINATOR | _MANAGER),
        "CreateTopics": Rule(_BROKER | _OPERATOR, audited=True),
        "DeleteTopics": Rule(_BROKER | _OPERATOR, audited=True),
        "CreatePartitions": Rule(_BROKER | _OPERATOR, audited=True),
        "AlterConfigs": Rule(_BROKER | _OPERATOR, audited=True),
        "DescribeConfigs": Rule(_ANY),
        "AlterPartitions": Rule(_BROKER),
        "ReportReplicas": Rule(_BROKER),
        "GiveUpReplicas": Rule(_OPERATOR, audited=True),
        "ElectLeaders": Rule(_BROKER | _OPERATOR, audited=True),
        "ReassignPartitions": Rule(_BROKER | _OPERATOR, audited=True),
        "WatchClusterMetadata": Rule(_ANY, redact=_without_incarnations),
        "AllocateProducerIds": Rule(_BROKER),
        "CommitOffsets": Rule(_BROKER),
        "FetchOffsets": Rule(_BROKER | _OPERATOR | _VIEWER),
        "DeleteOffsets": Rule(_BROKER | _OPERATOR, audited=True),
        "ListDueOffsets": Rule(_BROKER),
        "ExpireOffsets": Rule(_BROKER, audited=True),
        "ListGroups": Rule(_BROKER | _OPERATOR | _VIEWER),
    },
    "aquifer.metadata.v1.GroupLagService": {
        "SummarizeGroupLag": Rule(_BROKER),
        "ListConsumedTopics": Rule(_BROKER),
    },
    "aquifer.metadata.v1.GroupStateService": {
        "ListGroupStates": Rule(_BROKER | _OPERATOR | _VIEWER),
        "GetGroupState": Rule(_BROKER),
        "PutGroupState": Rule(_BROKER),
        "ListShareStates": Rule(_BROKER | _OPERATOR | _VIEWER),
        "ResetShareStates": Rule(_BROKER, audited=True),
        "ClaimShareState": Rule(_BROKER),
        "WriteShareState": Rule(_BROKER),
    },
    "aquifer.metadata.v1.TransactionService": {
        "AcquireTransaction": Rule(_BROKER),
        "GetTransaction": Rule(_BROKER | _COORDINATOR),
        "PutTransaction": Rule(_BROKER),
        "ListTransactions": Rule(_BROKER),
        "ExpireTransactions": Rule(_BROKER),
        "StageOffsets": Rule(_BROKER),
        "ListPendingOffsets": Rule(_BROKER),
    },
    "aquifer.metadata.v1.WriteBatchService": {"WriteBatch": Rule(_BROKER)},
    "aquifer.metadata.v1.ClusterRecoveryService": {
        "DescribeRecovery": Rule(_ANY),
        # Returns the ACLs.
        "ExportManifest": Rule(_MANAGER),
        "RestoreCluster": Rule(_OPERATOR, audited=True),
        "RestoreJournal": Rule(_OPERATOR, audited=True),
        "ListReadWalFiles": Rule(_MANAGER),
        "GiveUpLateWalFiles": Rule(_OPERATOR, audited=True),
        "FindRecordedPartitions": Rule(_ANY),
        "AppendRebuiltSegments": Rule(_OPERATOR, audited=True),
        "ExportKeptStarts": Rule(_MANAGER),
        "RestoreKeptStarts": Rule(_OPERATOR, audited=True),
        "RecordTrashedEnds": Rule(_OPERATOR, audited=True),
        "ReportLocalLogs": Rule(_BROKER),
        "ReportLocalLogsInParts": Rule(_BROKER),
    },
    "aquifer.metadata.v1.AwaitedManifestService": {
        "AwaitManifest": Rule(_BROKER | _OPERATOR),
        "ClaimManifestTurn": Rule(_MANAGER),
        "EndManifestTurn": Rule(_MANAGER),
    },
    "aquifer.metadata.v1.RosterService": {
        "ReportProcess": Rule(_BROKER | _COORDINATOR | _MANAGER),
        "DescribeRoster": Rule(_BROKER | _OPERATOR | _VIEWER),
        "ForgetReplica": Rule(_OPERATOR, audited=True),
    },
    "aquifer.metadata.v1.DatabaseService": {
        "DescribeDatabase": Rule(_ANY),
        "CompleteSegmentRebuild": Rule(_OPERATOR, audited=True),
    },
    "aquifer.metadata.v1.MetadataTopicService": {
        "DescribeMetadataTopic": Rule(_ANY),
        "CreateMetadataTopic": Rule(_BROKER, audited=True),
        "ActivateMetadataTopic": Rule(_BROKER | _MANAGER, audited=True),
        "GetPartitionDeletion": Rule(_ANY),
        "ListClusterPartitions": Rule(_OPERATOR | _VIEWER),
        "BeginMetadataExport": Rule(_OPERATOR, audited=True),
        "ReplacePartitionMetadata": Rule(_OPERATOR, audited=True),
        "SetMetadataTopicState": Rule(_OPERATOR, audited=True),
    },
    "aquifer.metadata.v1.AccessControlService": {
        # Returns SCRAM verifiers.
        "SyncAccessControl": Rule(_BROKER),
        "AlterAccessControl": Rule(_BROKER, audited=True),
        "DescribeAccessControl": Rule(_OPERATOR | _VIEWER),
        "ConfirmAccessControl": Rule(_OPERATOR, audited=True),
        "SyncClientQuotas": Rule(_BROKER),
        "AlterClientQuotas": Rule(_BROKER, audited=True),
    },
    "aquifer.manager.v1.RemoteLogManagerService": {
        "RegisterBroker": Rule(_BROKER),
        "Heartbeat": Rule(_BROKER),
        "OnLeadershipChange": Rule(_BROKER),
        "OnTopicConfigChange": Rule(_BROKER),
        "StopPartitions": Rule(_BROKER, audited=True),
        "Fetch": Rule(_BROKER | _OPERATOR | _REPLICA),
        "PlanFetch": Rule(_BROKER | _OPERATOR | _REPLICA),
        "FindOffsetForTimestamp": Rule(_BROKER | _OPERATOR | _VIEWER | _REPLICA),
        "DeleteRecords": Rule(_BROKER, audited=True),
        "CopySegmentAgain": Rule(_BROKER),
        "DiscardSegment": Rule(_BROKER, audited=True),
        "DescribePartition": Rule(_ANY),
        "ListPartitions": Rule(_ANY | _REPLICA),
        "DescribeLogEnds": Rule(_ANY | _REPLICA),
        "WatchPartitions": Rule(_ANY),
        "RunTask": Rule(_OPERATOR, audited=True),
        "Explain": Rule(_OPERATOR | _VIEWER),
        "PauseTasks": Rule(_OPERATOR, audited=True),
        "ResumeTasks": Rule(_OPERATOR, audited=True),
    },
    "aquifer.metadata.v1.ConversionService": {
        "ReportConversions": Rule(_BROKER),
        "ListConversions": Rule(_ANY),
    },
    "aquifer.metadata.v1.LinkService": {
        "PutLink": Rule(_OPERATOR, audited=True),
        "ListLinks": Rule(_OPERATOR | _VIEWER),
        "DeleteLink": Rule(_OPERATOR, audited=True),
        "PromoteLink": Rule(_OPERATOR, audited=True),
        "RecordFences": Rule(_OPERATOR, audited=True),
        "ListCopiedOffsets": Rule(_OPERATOR | _VIEWER | _MANAGER),
        "CountExpiringOffsets": Rule(_MANAGER),
        "ClaimLinks": Rule(_MANAGER),
        "SyncLink": Rule(_MANAGER),
        "FollowTopics": Rule(_MANAGER, audited=True),
        "ExtendLinkedLog": Rule(_MANAGER, audited=True),
        "FinishLinkedSegments": Rule(_MANAGER, audited=True),
        "ReadClientSettings": Rule(_MANAGER),
        "CopyGroupOffsets": Rule(_MANAGER),
        "CopyAccess": Rule(_MANAGER, audited=True),
        "SealLinkedTopics": Rule(_MANAGER, audited=True),
        "OpenLinkedTopics": Rule(_MANAGER, audited=True),
    },
    "aquifer.storage.v1.SecretService": {
        "SealSecret": Rule(_OPERATOR, audited=True),
        "OpenSecret": Rule(_MANAGER, audited=True),
    },
    "aquifer.metadata.v1.ReplicaSourceService": {
        "ListSourceTopics": Rule(_ANY | _REPLICA),
        "DescribeSourceRanges": Rule(_ANY | _REPLICA),
        "ListSourceChanges": Rule(_ANY | _REPLICA),
        "DescribeSourceEnds": Rule(_ANY | _REPLICA),
    },
    # In its own metadata service, a read replica's brokers have the role of brokers.
    "aquifer.metadata.v1.ReadReplicaService": {
        "BindReadReplica": Rule(_BROKER, audited=True),
        "AlterReplicaTopics": Rule(_BROKER),
        "ReportReadReplica": Rule(_BROKER),
        "DescribeReadReplica": Rule(_ANY),
    },
    "aquifer.metadata.v1.AuditService": {
        "ListStoredOffsets": Rule(_ANY),
        "AcceptGaps": Rule(_OPERATOR, audited=True),
        "ListKnownBounds": Rule(_ANY),
        "ListChangedTopics": Rule(_MANAGER),
        "ListEarlyDeletions": Rule(_ANY),
        "ListFutureSegments": Rule(_ANY),
        "RecordKnownBounds": Rule(_MANAGER),
        "DeclareLogStarts": Rule(_BROKER | _MANAGER),
        "ReviseGaps": Rule(_OPERATOR, audited=True),
    },
    "aquifer.manager.v1.AuditReportService": {"GetAuditReport": Rule(_OPERATOR | _VIEWER)},
    "aquifer.manager.v1.WalManagerService": {"RegisterWalFile": Rule(_BROKER)},
    "aquifer.broker.v1.BrokerLogService": {
        "DescribeLogs": Rule(_MANAGER | _OPERATOR | _VIEWER),
        "ListLogChanges": Rule(_MANAGER),
        "ListLogUsage": Rule(_OPERATOR | _VIEWER),
        "CopySegment": Rule(_MANAGER),
        "UpdateRemoteLogOffsets": Rule(_MANAGER, audited=True),
        "RollSegment": Rule(_MANAGER | _OPERATOR),
        "ReportWalReferences": Rule(_MANAGER),
        "ListProducersBehind": Rule(_OPERATOR | _VIEWER),
        "ListReadFindings": Rule(_OPERATOR | _VIEWER),
        "ListSignInFindings": Rule(_OPERATOR | _VIEWER),
        "ListLedOffsets": Rule(_MANAGER),
        "FindWalOffsets": Rule(_OPERATOR | _VIEWER),
        "EndHangingTransactions": Rule(_OPERATOR, audited=True),
    },
}

RULES: Final[Mapping[str, Rule]] = {
    f"/{service}/{method}": rule
    for service, rules in _SERVICES.items()
    for method, rule in rules.items()
}
DENIED: Final = Rule(frozenset())
