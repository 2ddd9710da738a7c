"""Finds out which optional capabilities the metadata plugin has."""

from dataclasses import dataclass
from typing import Self

from aquifer_core.capabilities.partition_summary import PartitionSummaries
from aquifer_core.capabilities.segment_replacement import SegmentReplacement
from aquifer_core.capabilities.task_pauses import TaskPauses
from aquifer_core.ports import RemoteLogMetadataManager


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataCapabilities:
    """The capabilities that have no default in `RemoteLogMetadataManager`. Each is None if the plugin lacks it.

    Attributes:
        summaries: Without them, tasks ask for each fact separately, and retention is planned at every interval.
        replacement: Without it, segments are neither merged nor compacted.
        pauses: Without them, a pause holds at one manager only, until that manager stops.
    """

    summaries: PartitionSummaries | None
    replacement: SegmentReplacement | None
    pauses: TaskPauses | None

    @classmethod
    def of(cls, metadata: RemoteLogMetadataManager) -> Self:
        """Returns the capabilities whose methods a plugin has."""
        return cls(
            summaries=metadata if isinstance(metadata, PartitionSummaries) else None,
            replacement=metadata if isinstance(metadata, SegmentReplacement) else None,
            pauses=metadata if isinstance(metadata, TaskPauses) else None,
        )

    @property
    def generations(self) -> PartitionSummaries | None:
        """The summaries whose generations reveal replaced segments; None if the plugin replaces no segment."""
        return None if self.replacement is None else self.summaries
