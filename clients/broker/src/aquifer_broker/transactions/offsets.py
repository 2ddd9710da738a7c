"""Transactional offset commits at the group coordinator (KIP-447)."""

from collections.abc import Sequence

from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, TransactionLog
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.classic.values import MemberIdentity
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.transactions import transitions
from aquifer_broker.transactions.coordinator_client import CoordinatorClient
from aquifer_broker.transactions.errors import TransactionError, coordinator_errors


class TransactionalOffsets:
    """Offsets that are pending until their transaction is decided. Methods raise `TransactionError`."""

    def __init__(
        self,
        log: TransactionLog,
        groups: GroupCoordinator,
        placement: GroupPlacement,
        coordinators: CoordinatorClient,
    ) -> None:
        self._log = log
        self._groups = groups
        self._placement = placement
        self._coordinators = coordinators

    async def stage(
        self,
        key: str,
        producer: ProducerIdentity,
        offsets: Sequence[GroupOffset],
        *,
        group_id: str,
        member: tuple[MemberIdentity, int],
        add: bool,
    ) -> None:
        """Stores a group's offsets as pending in the producer's ongoing transaction.

        Args:
            key: The transactional id.
            member: The group member that commits, and its generation.
            add: Whether to add the offsets to the transaction first, in place of the client's
                AddOffsetsToTxn.
        """
        if refusal := self._placement.refusal(group_id):
            raise TransactionError(refusal)
        with coordinator_errors():
            if add:
                await self._coordinators.add_offsets(key, producer, group_id)
            async with self._groups.writing(
                group_id, [(offset.topic, offset.partition) for offset in offsets]
            ):
                coordination = self._placement.coordination(group_id)
                if error := self._groups.check_transactional_commit(group_id, *member):
                    raise TransactionError(error)
                if await self._log.stage_offsets(key, producer, group_id, offsets, coordination):
                    self._groups.note_offsets(group_id)
                    return
            # The producer has no ongoing transaction with offsets. If it has lost the transactional
            # id, `owned_by` raises the more specific error.
            transaction = await self._log.get(key)
            if transaction is None or transaction.producer != producer:
                transitions.owned_by(transaction, producer)
            raise TransactionError(ErrorCode.transaction_abortable)

    async def pending(self, group_id: str) -> set[tuple[str, int]]:
        """Returns the partitions for which the group has pending (unstable) offsets.

        The caller must read the committed offsets after this call, not before.
        """
        with coordinator_errors():
            # Taking the group's lock waits for the offset writes in flight. A partition's previous
            # owner may have passed validation with such a write, which the result must include.
            async with self._groups.writing(group_id):
                pass
            return await self._log.pending_offsets(group_id)
