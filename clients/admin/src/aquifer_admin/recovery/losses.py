"""Works out what lost WAL files cost, and records the losses that an operator accepts."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from aquifer_core.cluster_metadata.gaps import Gap, without
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError, ErrorReason, NotLeaderError, PreconditionError
from aquifer_core.health.audit import LOSSES, MOVED_BOUNDS
from aquifer_core.health.findings import Finding
from aquifer_core.ids import TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState

from aquifer_admin.health.audit import read_audit_of
from aquifer_admin.health.processes import service_findings, service_row
from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.recorded_gaps import find_arrived, revise_gaps
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.wal.files import DamagedFile, scrub_wal


@dataclass(frozen=True, slots=True, kw_only=True)
class LostRecords:
    """A partition's records in a damaged WAL file. `offsets` is None if the leader cannot be asked."""

    damage: DamagedFile
    offsets: list[range] | None


class TopicLosses:
    """Finds and accepts the losses in some partitions of one topic.

    A gap is a range of offsets whose records are lost. It is open until an operator accepts it,
    after which consumers skip it.

    Attributes:
        accepted: The accepted gaps in the partitions.
    """

    def __init__(
        self,
        session: Session,
        snapshot: Snapshot,
        topic: TopicInfo,
        partitions: Iterable[TopicIdPartition],
    ) -> None:
        self._session = session
        self._topic = topic
        self._partitions = {where.partition: where for where in partitions}
        # Broker id -> the address of its log service. A broker that fails to answer is removed.
        self._addresses = {
            broker.broker_id: broker.broker_log_address
            for broker in snapshot.brokers
            if broker.alive
        }
        self.accepted = [
            gap for gap in topic.gaps if gap.accepted and gap.partition in self._partitions
        ]
        self._gaps_in_wal_files: list[Gap] = []  # Found by `damaged_files`, for `accept`.

    async def require_right_store(self) -> None:
        """Raises `PreconditionError` if a storage replica has a finding, since objects may then only seem lost."""
        rows = [
            await service_row(self._session, replica) for replica in self._session.storage_replicas
        ]
        for finding in service_findings(rows):
            raise PreconditionError(
                f"no loss is accepted while {finding.text}", reason=ErrorReason.STORE_MISMATCH
            )

    async def damaged_files(self, *, shallow: bool) -> list[LostRecords]:
        """Returns the records in missing or corrupt WAL files whose loss is not accepted yet.

        It remembers their offsets for `accept`. With `shallow`, the files' contents are not
        checked.
        """
        coordinated, referenced = is_coordinated(self._topic.configs), defaultdict(set)
        if not coordinated:
            # A file may have been lost before a manager added it to the catalog of WAL files. So
            # the leaders are asked too, and `referenced` maps each file to the partitions that use
            # it.
            for where in self._partitions.values():
                files, _ = await self._ask_leader(where) or ([], [])
                for name in files:
                    referenced[WalFileId.parse(name)].add(where)
        damaged = await scrub_wal(
            self._session,
            set(self._partitions.values()),
            coordinated=coordinated,
            shallow=shallow,
            referenced=referenced,
        )
        losses = []
        for damage in damaged:
            number = damage.partition
            if (response := await self._ask_leader(self._partitions[number], damage.file)) is None:
                losses.append(LostRecords(damage=damage, offsets=None))
                continue
            _, offsets = response
            accepted = (gap.offsets for gap in self.accepted if gap.partition == number)
            if lost := without(offsets, accepted):
                losses.append(LostRecords(damage=damage, offsets=lost))
                self._gaps_in_wal_files += [Gap(number, gap.start, gap.stop) for gap in lost]
        return losses

    async def forget_arrived(self, damaged: Sequence[LostRecords] | None) -> None:
        """Removes the open gaps whose records are in the store again.

        `damaged` is the result of `damaged_files`. The offsets in those files stay lost. If a
        damaged file's offsets are unknown (None), all gaps of its partition stay.
        """
        clients, coordinated = Clients.of(self._session), is_coordinated(self._topic.configs)
        for number, where in self._partitions.items():
            gaps = [
                gap.offsets
                for gap in self._topic.gaps
                if gap.partition == number and not gap.accepted
            ]
            lost = [loss.offsets for loss in damaged or () if loss.damage.partition == number]
            if gaps and None not in lost:
                arrived = await find_arrived(clients, where, gaps, has_wal_files=coordinated)
                arrived = without(arrived, (offsets for ranges in lost for offsets in ranges or ()))
                await revise_gaps(clients.metadata, str(where.topic_id), number, "found", arrived)

    async def record_for_link(self, lost: Iterable[Gap]) -> None:
        """Records losses as open gaps if a link is copying the topic.

        The link learns from the gaps that its copy is incomplete.
        """
        if is_being_copied(self._topic.configs):
            topic_id = str(self._topic.topic_id)
            for gap in lost:
                await revise_gaps(
                    self._session.metadata, topic_id, gap.partition, "lost", [gap.offsets]
                )

    async def accept(self, removed: Iterable[Gap] = ()) -> None:
        """Accepts the losses that the audit and `damaged_files` have found.

        If the audit found that a log start rose or a log end fell, the partitions' bounds are
        accepted too.

        Args:
            removed: The offsets of the segments that the scrub has given up. They are needed in two
                cases in which the audit does not report them. One is a topic in the trash. The
                other is a linked topic that has lost its first segment, and seems to start at the
                next.
        """
        audit = await read_audit_of(self._session, self._topic)
        audit_misses_removed = audit.misses_segments or is_being_copied(self._topic.configs)
        unaudited = await self._in_no_segment(removed) if audit_misses_removed else []
        have_bounds_moved = any(finding.code in MOVED_BOUNDS for finding in audit.findings)
        with_moved_bounds = list(self._partitions) if have_bounds_moved else []
        found = (*audit.gaps, *self._gaps_in_wal_files, *unaudited)
        gaps = [gap for gap in found if gap.partition in self._partitions]
        await self._session.metadata.accept_gaps(str(self._topic.topic_id), gaps, with_moved_bounds)
        self.accepted = sorted({*self.accepted, *gaps})

    async def audit(self) -> list[Finding]:
        """Returns the audit's findings about lost offsets or moved bounds in the partitions.

        Findings that name no partition, such as checks that could not be made, are included too.
        """
        return [
            finding
            for finding in (await read_audit_of(self._session, self._topic)).findings
            if not finding.partitions
            or (
                finding.code in LOSSES | MOVED_BOUNDS
                # Each item of `finding.partitions` is a topic and a partition number.
                and finding.partitions[0][1] in self._partitions
            )
        ]

    async def _in_no_segment(self, removed: Iterable[Gap]) -> list[Gap]:
        """Returns the parts of `removed` that are in no finished segment.

        Another segment may overlap a removed one, and the offsets that it holds are not lost.
        """
        ranges, gaps = defaultdict(list), list[Gap]()
        for gap in removed:
            ranges[gap.partition].append(gap.offsets)
        for number, lost in ranges.items():
            held = (
                range(segment.start_offset, segment.end_offset + 1)
                for segment in await self._session.metadata.segments(self._partitions[number])
                if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
            )
            gaps += (Gap(number, each.start, each.stop) for each in without(lost, held))
        return gaps

    async def _ask_leader(
        self, where: TopicIdPartition, *files: str
    ) -> tuple[list[str], list[range]] | None:
        """Asks a partition's leader about its WAL files. Returns None if the leader cannot answer.

        Returns the names of the files that the log refers to, and the offsets that it has in
        `files`.
        """
        if not (address := self._addresses.get(self._topic.partitions[where.partition].leader)):
            return None
        broker = self._session.broker(address)
        try:
            return await broker.find_wal_offsets(where, files)
        except AquiferError as error:
            # Unless the broker has only lost this leadership, it is not asked again, so that its
            # other partitions do not each wait for the same failure.
            if not isinstance(error, NotLeaderError):
                self._addresses = {
                    key: other for key, other in self._addresses.items() if other != address
                }
            return None
