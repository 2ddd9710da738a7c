"""The groups of the broker nodes while no broker can be asked."""

from types import SimpleNamespace

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1 import group_state_service_pb2 as state_pb2
from aquifer_admin.services.connection import KafkaOptions
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.views.groups import find_group_clusters
from aquifer_admin.web.group_rows import read_rows
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid

PARTITIONS = tuple(PartitionInfo(partition=n, replicas=(1,), isr=(), leader=-1) for n in range(3))
TOPIC = TopicInfo(topic_id=KafkaUuid.random(), name="t", partitions=PARTITIONS)


class OneOffsetAPage(MetadataServiceClient):
    """The metadata service, with the classic group `billing` and the share group `jobs`."""

    async def kafka_reports(self):
        return []

    async def list_groups(self, **_):
        return cluster_pb2.ListGroupsResponse(group_ids=["billing"])

    async def list_group_states(self, **_):
        return state_pb2.ListGroupStatesResponse(group_ids=["jobs"])

    async def fetch_offsets(self, group_id, page_size, after):
        number = after.partition + 1 if after else 0
        if group_id != "billing":
            return cluster_pb2.FetchOffsetsResponse()
        offset = {"topic": "t", "partition": number, "offset": 5}
        return cluster_pb2.FetchOffsetsResponse(offsets=[offset], has_more=number < 2)

    async def list_share_states(self, group_id, **_):
        state = {"topic_id": str(TOPIC.topic_id), "partition": 1, "start_offset": 2}
        return state_pb2.ListShareStatesResponse(states=[state] * (group_id == "jobs"))


async def test_offsets_are_shown_and_the_rest_is_unknown_with_its_reason():
    session = SimpleNamespace(
        metadata=OneOffsetAPage(None), options=SimpleNamespace(kafka=KafkaOptions())
    )
    clusters = await find_group_clusters(session, Snapshot(version=0, topics=(TOPIC,)))
    assert clusters.apache_kafka is None
    rows = await read_rows(clusters.nodes, [*await clusters.nodes.ids(), "deleted"])
    assert [(row.group_id, row.kind, row.partitions, row.members, row.lag) for row in rows] == [
        ("billing", "", 3, None, None),
        ("jobs", "share", 1, None, None),
    ]
    assert "no broker node is running" in rows[0].refusal.message
    assert "no leader reports t-0" in rows[0].error.message
