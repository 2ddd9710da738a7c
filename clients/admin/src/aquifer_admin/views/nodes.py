"""The view of the broker nodes, which asks the metadata service, the managers and the brokers' log services."""

from contextlib import suppress

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.convert import tip_to_pb

from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel
from aquifer_admin.cluster.managed import ManagedPartition, find_manager, read_partitions
from aquifer_admin.cluster.retention import read_topic_defaults, retention_of
from aquifer_admin.cluster.topic_settings import Setting, read_topic_settings
from aquifer_admin.kafka.positions import TopicPositions, topic_positions
from aquifer_admin.moves.load import BrokerLoad, read_broker_loads
from aquifer_admin.segments.explanations import Explanation, explanation
from aquifer_admin.segments.lookup import manager_for
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.services.peer import Manager


class NodeView:
    """The `ClusterView` of the broker nodes."""

    kafka_cluster_id: str | None = None

    def __init__(self, session: Session, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._session = session

    def knows_settings(self, topic: TopicInfo) -> bool:
        return True

    def why_segments_unknown(self, topic: TopicInfo) -> str | None:
        return None

    async def settings(self, topic: TopicInfo) -> list[Setting]:
        return await read_topic_settings(self._session.metadata, self.snapshot, topic)

    async def advice(self, topic: TopicInfo) -> str | None:
        defaults = await read_topic_defaults(self._session.metadata, self.snapshot)
        return retention_of(topic.configs, defaults).advice(topic.name)

    async def broker_loads(self) -> list[BrokerLoad]:
        return await read_broker_loads(self._session, self.snapshot)

    async def tiering_states(self, topic: str = "") -> list[ManagedPartition]:
        """Returns the managers' state of the partitions of one topic, or of all.

        A deployment without broker nodes need not run a manager. The list is empty if it runs none.
        """
        probes = map(_is_serving, self._session.managers)
        if has_broker_nodes(self.snapshot) or any(await in_parallel(probes)):
            return await read_partitions(self._session, topic)
        return []

    async def tiering_state(self, where: TopicIdPartition) -> ManagedPartition:
        manager, state = await find_manager(self._session, where)
        return ManagedPartition(state, manager.address)

    async def explain(
        self, where: TopicIdPartition, offset: int | None, segment_id: str | None = None
    ) -> list[Explanation]:
        """Asks the partition's manager to explain an offset or a segment, which includes a trial read."""
        manager = await manager_for(self._session, where)
        response = await manager.explain(
            topic_id_partition=tip_to_pb(where), offset=offset, segment_id=segment_id
        )
        return [explanation(where.partition, message) for message in response.explanations]

    async def group_offsets(self, topic: TopicInfo) -> TopicPositions:
        return await topic_positions(self._session.metadata, topic)


async def _is_serving(manager: Manager) -> bool:
    with suppress(AquiferError):
        return await manager.health().is_serving()
    return False
