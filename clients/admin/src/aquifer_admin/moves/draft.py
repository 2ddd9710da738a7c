"""A partition while a plan is being made."""

from dataclasses import dataclass

from aquifer_core.cluster_metadata.topology import PartitionInfo


@dataclass(slots=True, kw_only=True, eq=False)
class Draft:
    """The replicas that a partition will have.

    Attributes:
        replicas: the plan so far, the preferred leader first.
        factor: the number of replicas that the partition must have in the end.
        is_forced: the replicas have to change, because of the factor or a drained broker.
        is_balanced: the replicas may also change just to even out the load.
    """

    topic: str
    info: PartitionInfo
    replicas: list[int]
    factor: int
    is_forced: bool
    is_balanced: bool

    @property
    def before(self) -> tuple[int, ...]:
        """The partition's replicas without this plan, once a move in progress has ended."""
        return self.info.target_replicas or self.info.replicas

    @property
    def is_open(self) -> bool:
        """Whether the plan may change it."""
        return self.is_forced or self.is_balanced
