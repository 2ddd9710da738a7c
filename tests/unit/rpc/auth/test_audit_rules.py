"""A new API or RPC must be audited, or be named here as one that changes no topic, config or access."""

import re

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_broker.handlers.authorization.changes import CHANGES as KAFKA_CHANGES
from aquifer_broker.handlers.authorization.rules.table import ADMINISTRATIVE_RULES
from aquifer_broker.protocol.versions import SUPPORTED
from aquifer_rpc.auth.audit import describe_target
from aquifer_rpc.auth.changes import CHANGES, per_event
from aquifer_rpc.auth.rules import RULES
from aquifer_rpc.settings import LogFormat
from aquifer_rpc.telemetry.log_rendering import renderers

KAFKA_READS = "DESCRIBE|^LIST_|FETCH$|^API_VERSIONS$|^FIND_COORDINATOR$|^OFFSET_FOR_LEADER_EPOCH$"
KAFKA_OTHERS = {
    "records and sessions": "PRODUCE SASL_HANDSHAKE SASL_AUTHENTICATE",
    "audited where it creates a topic": "METADATA",
    "groups": "JOIN_GROUP SYNC_GROUP HEARTBEAT LEAVE_GROUP OFFSET_COMMIT OFFSET_DELETE DELETE_GROUPS"
    " CONSUMER_GROUP_HEARTBEAT SHARE_GROUP_HEARTBEAT SHARE_ACKNOWLEDGE ALTER_SHARE_GROUP_OFFSETS"
    " DELETE_SHARE_GROUP_OFFSETS",
    "transactions": "INIT_PRODUCER_ID ADD_PARTITIONS_TO_TXN ADD_OFFSETS_TO_TXN END_TXN"
    " TXN_OFFSET_COMMIT WRITE_TXN_MARKERS",
    "always refused": "UPDATE_FEATURES ADD_RAFT_VOTER REMOVE_RAFT_VOTER CREATE_DELEGATION_TOKEN"
    " RENEW_DELEGATION_TOKEN EXPIRE_DELEGATION_TOKEN",
}
RPC_READS = "Describe|List|Get|Watch|Fetch|Sync"
RPC_OTHERS = {
    "brokers' own state": "AllocateBrokerId ClaimBrokerId RegisterBroker Heartbeat UnregisterBroker"
    " ReportClock AlterPartitions ReportReplicas",
    "evidence for the audit of offsets": "RecordKnownBounds DeclareLogStarts",
    "groups": "CommitOffsets DeleteOffsets ExpireOffsets",
    "transactions": "AllocateProducerIds",
}


def test_every_kafka_api_that_makes_changes_lists_them():
    writes = {each.name for each in SUPPORTED if not re.search(KAFKA_READS, each.name)}
    others = set(" ".join(KAFKA_OTHERS.values()).split())
    assert writes - others == {each.name for each in KAFKA_CHANGES}
    assert KAFKA_CHANGES.keys() <= ADMINISTRATIVE_RULES.keys()


def test_every_rpc_that_makes_changes_lists_them():
    others = " ".join(RPC_OTHERS.values()).split()
    for name in RULES:
        service, method = name.rpartition(".")[2].split("/")
        if service in ("ClusterMetadataService", "AccessControlService", "AuditService"):
            is_exempt = method in others or bool(re.match(RPC_READS, method))
            assert (name in CHANGES) != is_exempt, name
    assert all(RULES[name].audited for name in CHANGES)


def test_the_log_cuts_no_change_from_a_long_request():
    changes = [{"topic": "t" * 249, "partition": each, "replicas": [1, 2]} for each in range(3000)]
    bound = renderers(LogFormat.JSON, colors=False)[0]
    written = [bound(None, "info", {"changes": some})["changes"] for some in per_event(changes)]
    assert [each for some in written for each in some] == changes


def test_a_link_is_audited_without_its_login():
    link = pb.Link(name="old", topics="t", properties={"security.protocol": "hidden"})
    request = pb.PutLinkRequest(link=link, sealed_properties=b"hidden")

    [change] = CHANGES["/aquifer.metadata.v1.LinkService/PutLink"](request, pb.PutLinkResponse())

    assert (change["link"], change["pattern"]) == ("old", "t")
    assert "hidden" not in str([change, describe_target(request)])
