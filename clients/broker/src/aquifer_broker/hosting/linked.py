"""A coordinated partition that a link copies from another cluster."""

from aquifer_core.config.definitions import LONG_MAX

from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.partition import LogKind, Role


class LinkedPartition(CoordinatedPartition):
    """Serves the segments that a link has copied from the source cluster.

    The partition's leader epoch is above the epochs in its batches and its lineage, which come from
    the source.
    """

    kind = LogKind.LINKED
    writes_batches = False

    def start(self, *, may_lead: bool) -> None:
        """Becomes the LEADER on the home and a READER elsewhere, once the tail is ready.

        The home leads so that its manager merges, compacts and deletes the segments.
        """
        if not self.is_ready:
            self._become(Role.INACTIVE)
        elif may_lead and self.is_assigned_leader:
            self._become(Role.LEADER)
        else:
            self._become(Role.READER)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Returns the epoch and end offset with which to answer OffsetForLeaderEpoch.

        The last copied epoch and all later ones have no end yet and get `LONG_MAX`, so a consumer
        that is ahead of the copied records keeps its position. An empty log gives `LONG_MAX` for
        every epoch.
        """
        latest = self.log.latest_epoch
        if (
            latest is None
            or epoch >= latest
            or self.log.log_start_offset == self.log.log_end_offset
        ):
            return epoch, LONG_MAX
        return self.log.end_offset_for_epoch(epoch)
