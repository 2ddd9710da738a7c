"""Works out what lost WAL files cost, and records the losses that an operator accepts."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import FindWalOffsetsRequest, FindWalOffsetsResponse
from aquifer.broker.v1.broker_log_service_pb2_grpc import BrokerLogServiceStub
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1.audit_service_pb2 import AcceptGapsRequest
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer_core.cluster_metadata.gaps import Gap, offsets_text, without
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError, ErrorReason, NotLeaderError, PreconditionError
from aquifer_core.health.audit import LOSSES
from aquifer_core.health.findings import Finding
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.health import gap_from_pb, gap_to_pb

from aquifer_admin.health.audit import read_audit
from aquifer_admin.health.processes import service_findings, service_row
from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.wal.files import scrub_wal

_GAPS_PER_REQUEST: Final = 10_000


class TopicLosses:
    """Of some partitions of one topic."""

    def __init__(
        self,
        session: Session,
        snapshot: cluster_pb2.ClusterSnapshot,
        topic: cluster_pb2.Topic,
        partitions: Iterable[TopicIdPartition],
    ) -> None:
        self._session = session
        self._topic = topic
        self._partitions = {each.partition: each for each in partitions}
        self._addresses = {
            each.broker_id: each.broker_log_address for each in snapshot.brokers if each.alive
        }
        self.accepted = [
            gap_from_pb(each)
            for each in topic.gaps
            if each.accepted and each.partition in self._partitions
        ]
        self._in_files: list[Gap] = []

    async def require_right_store(self) -> None:
        """Raises `PreconditionError` if objects may only seem lost."""
        rows = [
            await service_row(self._session, each) for each in self._session.replicas(Role.STORAGE)
        ]
        for finding in service_findings(rows):
            raise PreconditionError(
                f"no loss is accepted while {finding.text}", reason=ErrorReason.STORE_MISMATCH
            )

    async def damaged_files(self, *, shallow: bool) -> list[Document]:
        """The WAL files whose loss is not accepted yet, each with its `offsets`; None for those if the leader cannot be asked."""
        coordinated, referenced = is_coordinated(self._topic.configs), defaultdict(set)
        # The catalog lacks a file that was lost before a manager had heard of it.
        for where in () if coordinated else self._partitions.values():
            for name in (await self._ask_leader(where) or FindWalOffsetsResponse()).files:
                referenced[WalFileId.parse(name)].add(where)
        found = await scrub_wal(
            self._session,
            set(self._partitions.values()),
            coordinated=coordinated,
            shallow=shallow,
            referenced=referenced,
        )
        rows = []
        for row in found:
            number = row["partition"]
            if (response := await self._ask_leader(self._partitions[number], row["file"])) is None:
                rows.append(row | {"offsets": None})
                continue
            accepted = (each.offsets for each in self.accepted if each.partition == number)
            if lost := without((gap_from_pb(each).offsets for each in response.gaps), accepted):
                rows.append(row | {"offsets": list(map(offsets_text, lost))})
                self._in_files += [Gap(number, each.start, each.stop) for each in lost]
        return rows

    async def accept(self) -> None:
        """Records what the audit and `damaged_files` find."""
        audited = (await read_audit(self._session, self._topic.name)).gaps
        gaps = [each for each in (*audited, *self._in_files) if each.partition in self._partitions]
        peer = self._session.peer(Role.METADATA)
        for start in range(0, len(gaps), _GAPS_PER_REQUEST):
            request = AcceptGapsRequest(
                topic_id=self._topic.topic_id,
                gaps=map(gap_to_pb, gaps[start : start + _GAPS_PER_REQUEST]),
            )
            await peer.ask(AuditServiceStub(peer.channel).AcceptGaps, request)
        self.accepted = sorted([*self.accepted, *gaps])

    async def audit(self) -> list[Finding]:
        """The offsets that are unaccounted for, and what kept the audit from finding out."""
        return [
            each
            for each in (await read_audit(self._session, self._topic.name)).findings
            if not each.partitions
            or (each.code in LOSSES and each.partitions[0][1] in self._partitions)
        ]

    async def _ask_leader(
        self, where: TopicIdPartition, *files: str
    ) -> FindWalOffsetsResponse | None:
        if not (address := self._addresses.get(self._topic.partitions[where.partition].leader)):
            return None
        peer = self._session.broker(address)
        request = FindWalOffsetsRequest(topic_id_partition=tip_to_pb(where), files=files)
        try:
            return await peer.ask(BrokerLogServiceStub(peer.channel).FindWalOffsets, request)
        except AquiferError as error:
            if not isinstance(
                error, NotLeaderError
            ):  # the other partitions do not wait for it again
                self._addresses = {
                    key: each for key, each in self._addresses.items() if each != address
                }
            return None
