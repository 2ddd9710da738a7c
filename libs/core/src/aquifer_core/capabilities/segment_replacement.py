"""Optional RemoteLogMetadataManager capability: replaces adjacent segments of a diskless topic by one, atomically."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Protocol, Self, runtime_checkable

from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite

__all__ = ["Replacement", "SegmentReplacement"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Replacement:
    """A segment that is to take the place of others.

    Attributes:
        output: has a `rewrite`, and exactly the offsets and leader epochs of the inputs.
        input_ids: every finished segment that shares an offset with the output.
        compacts: whether it removes records, which the topic's `cleanup.policy` must allow.
    """

    output: RemoteLogSegmentMetadata
    input_ids: Sequence[KafkaUuid]
    leader_epoch: int
    compacts: bool = False

    def at(self, generation: int) -> Self:
        """Returns this replacement with the given generation in its output."""
        rewrite = replace(self.output.rewrite or SegmentRewrite(), generation=generation)
        return replace(self, output=replace(self.output, rewrite=rewrite))


@runtime_checkable
class SegmentReplacement(Protocol):
    """Replaces segments in three steps: begin, upload the output, commit.

    An uncommitted output is rolled back like a failed copy.

    Beginning and committing are idempotent, and change nothing if they raise one of these:

    * `StaleLeaderEpochError`: a higher leader epoch has been seen.
    * `PreconditionError`: there is an obstacle, as `replacement_obstacle` reports.
    * `ConcurrentUpdateError`: the inputs have changed, or another replacement has begun since.
    * `InvalidRequestError`: the output does not match its inputs.
    """

    async def replacement_obstacle(
        self, topic_id_partition: TopicIdPartition, *, compacts: bool
    ) -> str:
        """Why the partition's segments cannot be replaced now, with the remedy; empty if they can."""
        ...

    async def begin_replacement(self, replacement: Replacement) -> int:
        """Adds the output as COPY_SEGMENT_STARTED, and returns the generation with which it must be uploaded."""
        ...

    async def commit_replacement(self, replacement: Replacement, *, keep_inputs_ms: int) -> None:
        """Finishes the output, which has its custom metadata by now, and starts the deletion of the inputs.

        Args:
            keep_inputs_ms: retention leaves the inputs' objects for this long, for readers that
                have already looked the inputs up.
        """
        ...
