"""Tracks which groups this broker coordinates, and since when."""

from collections.abc import Callable, Collection
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo, Coordination
from aquifer_core.cluster_metadata.zones import serving
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.coordination.placement import coordinator_of

Moved = Callable[[str], bool]
"""Whether a group has, or may have had, another coordinator since it was last asked for here."""


class GroupRefusedError(Exception):
    """This broker does not serve the group."""

    def __init__(self, code: ErrorCode) -> None:
        super().__init__(f"the group is not served here: {code.name}")
        self.kafka_error_code: Final = code


class GroupPlacement:
    """Assigns groups to brokers by rendezvous hash over the serving brokers that this one knows.

    A group that is treated as *moved* has its local state dropped. The view may skip short-lived
    states: another broker may have coordinated a group briefly, or this broker may have lost its
    lease. Both cases leave a registration with a newer broker epoch, so the groups that hash to the
    newly registered broker are treated as moved. A change has `missed_broker` set if such a
    registration is removed already, or if the view has skipped a withdrawal. All groups are then
    treated as moved.
    """

    def __init__(self, *, node_id: int, view: ClusterView) -> None:
        self._node_id = node_id
        self._view = view
        self._broker_epoch = 0  # Of this broker's current registration.
        self._newest_epoch = 0  # The highest epoch of any broker, at the last change of brokers.
        self._is_closed = False
        self._listeners: list[Callable[[Moved], None]] = []
        view.on_change(self._brokers_changed)

    def on_moved(self, listener: Callable[[Moved], None]) -> None:
        """Calls the listener when groups may have moved."""
        self._listeners.append(listener)

    def registered_as(self, broker_epoch: int) -> None:
        """Records a new lease. Another broker may have coordinated the groups since the previous one."""
        self._broker_epoch = broker_epoch
        self._notify(lambda _: True)

    def close(self) -> None:
        """Gives up all groups for good, even if the view still shows this broker."""
        self._is_closed = True
        self._notify(lambda _: True)

    def coordinator(self, group_id: str) -> BrokerInfo | None:
        """The broker that coordinates a group, or None if no live broker is known."""
        alive = self._candidates()
        broker_id = coordinator_of(group_id, alive)
        return alive[broker_id] if broker_id is not None else None

    def refusal(self, group_id: str) -> ErrorCode:
        """The error code if this broker cannot serve a group, otherwise NONE."""
        if group_id == "":
            return ErrorCode.invalid_group_id
        broker = self.coordinator(group_id)
        if broker is None:
            return ErrorCode.coordinator_not_available
        is_here = broker.broker_id == self._node_id and not self._is_closed
        return ErrorCode.none if is_here else ErrorCode.not_coordinator

    def coordination(self, group_id: str) -> Coordination:
        """The fencing token for a write; take it before awaiting anything.

        Raises:
            GroupRefusedError: this broker does not coordinate the group.
        """
        refusal = self.refusal(group_id)
        if refusal is not ErrorCode.none:
            raise GroupRefusedError(refusal)
        return Coordination(
            broker_id=self._node_id,
            broker_epoch=self._broker_epoch,
            cluster_version=self._view.version,
        )

    def _candidates(self) -> dict[int, BrokerInfo]:
        live = serving(self._view.live_brokers(), coordinated=False)
        return {broker.broker_id: broker for broker in live}

    def _brokers_changed(self, change: ClusterChange) -> None:
        """Tells the listeners which groups may have had another coordinator since the last change of brokers."""
        if not change.brokers_changed:
            return
        # A broker that has registered since the last change may have coordinated groups, even if it
        # is dead by now.
        newly_registered_ids = {
            broker.broker_id
            for broker in self._view.brokers.values()
            if broker.broker_epoch > self._newest_epoch
        }
        candidates = self._candidates().keys() | newly_registered_ids
        self._newest_epoch = max(
            (broker.broker_epoch for broker in self._view.brokers.values()), default=0
        )
        self._notify(
            lambda group_id: change.missed_broker or not self._stayed(group_id, candidates)
        )

    def _stayed(self, group_id: str, candidates: Collection[int]) -> bool:
        stays = coordinator_of(group_id, candidates) == self._node_id
        return stays and self.refusal(group_id) is ErrorCode.none

    def _notify(self, moved: Moved) -> None:
        for listener in tuple(self._listeners):
            listener(moved)
