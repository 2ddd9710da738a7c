"""Fences group coordinators that may have been replaced.

Brokers compute a group's coordinator from the live brokers that they know. The result stays valid
while the coordinator's registration lasts and no broker has registered since. The departure of
other brokers cannot change the result. A broker's withdrawal can change it, so the database trigger
`fence_coordinators` counts a withdrawal as a registration. This service need not know the
algorithm.
"""

from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, PreconditionError


def check_coordinator(
    coordination: Coordination, live_epoch: int | None, newest_epoch: int
) -> None:
    """Rejects a coordinator that may have been replaced.

    Args:
        coordination: the identity that the coordinator sent.
        live_epoch: the epoch of the broker's registration, None when it has no lease.
        newest_epoch: the highest broker epoch ever issued; an epoch is the cluster version of its
            registration.

    Raises:
        PreconditionError: the registration has ended (STALE_BROKER_EPOCH).
        ConcurrentUpdateError: brokers have registered since the coordinator's cluster version.
    """
    if live_epoch != coordination.broker_epoch:
        raise PreconditionError(
            f"broker {coordination.broker_id} no longer holds its lease of epoch {coordination.broker_epoch};"
            " its groups have moved or must be loaded again",
            reason=ErrorReason.STALE_BROKER_EPOCH,
            metadata={"brokerId": str(coordination.broker_id)},
        )
    if newest_epoch > coordination.cluster_version:
        raise ConcurrentUpdateError(
            f"broker {coordination.broker_id} coordinates the group based on stale cluster version"
            f" {coordination.cluster_version}; refresh to version {newest_epoch}",
            metadata={"clusterVersion": str(newest_epoch)},
        )
