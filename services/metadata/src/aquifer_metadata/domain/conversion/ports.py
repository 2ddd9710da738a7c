"""The status of a conversion, and the operations behind `ConversionService`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.config.conversion import Conversion, Wait
from aquifer_core.config.topic import is_converting_compacted, is_true
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.store import StoredLog


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """How far a leader has got in the phase `conversion`. The contract of `ConversionService` describes the fields.

    Attributes:
        changed_ms: When `tiered_offset` last moved in this phase, by the database's clock. The store sets it.
    """

    key: LogKey
    conversion: str
    leader_epoch: int
    waits_for: Wait
    tiered_offset: int
    target_offset: int
    has_whole_log: bool | None = None
    changed_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ConversionStatus:
    """One topic's conversion and all that it depends on, at one moment.

    Attributes:
        reports: The last report of each partition, by number. It may be outdated.
        transactions: The number of unfinished transactions that include the topic; counted only while it is draining.
        has_coordinator: Each shard of the journal has an owner that serves it.
        is_recovering: The database is out of date, or being rebuilt.
    """

    topic: TopicInfo
    conversion: Conversion
    now_ms: int
    brokers: Sequence[BrokerInfo]
    reports: Mapping[int, Report]
    transactions: int = 0
    has_coordinator: bool = True
    is_recovering: bool = False

    @property
    def elapsed_ms(self) -> int:
        """The time since the phase began.

        It is absolute, so that a clock that is set back cannot keep a topic sealed.
        """
        return abs(self.now_ms - self.conversion.since_ms)

    @property
    def awaits_confirmation(self) -> bool:
        """Whether the conversion must wait for an operator's confirmation before it begins.

        A rebuild can infer a conversion of a compacted topic from its remote segments. Such a topic
        has its expiration paused, and no attempt has begun (`since_ms` is 0).
        """
        configs = self.topic.configs
        is_paused = is_true(configs, EXPIRATION_PAUSED)
        return is_paused and is_converting_compacted(configs) and not self.conversion.since_ms

    def has_whole_log(self, partition: PartitionInfo) -> bool:
        """Returns whether the partition's log is known to be on disk from its start.

        That is so if the partition's last report says so, and comes from the present leader. The
        report may be from any phase. It says so only if no earlier leader has reported otherwise.
        """
        report = self.reports.get(partition.partition)
        return (
            report is not None
            and bool(report.has_whole_log)
            and report.leader_epoch == partition.leader_epoch
            and partition.leader != NO_LEADER
        )

    def report_of(self, partition: PartitionInfo) -> Report | None:
        """The present leader's report for the present phase."""
        report = self.reports.get(partition.partition)
        current = str(self.conversion), partition.leader_epoch
        return report if report and (report.conversion, report.leader_epoch) == current else None


class ConversionStore(Protocol):
    """The conversions of a cluster."""

    async def report(
        self, broker_id: int, reports: Sequence[Report], logs: Mapping[LogKey, StoredLog]
    ) -> None:
        """Records a broker's reports, if they are from the current leader and phase. Idempotent.

        `logs` has the logs of the sealed partitions that are done.
        """

    async def situations(self, topic_id: KafkaUuid | None = None) -> Sequence[ConversionStatus]:
        """Returns the status of one topic's conversion or of all, sorted by topic name."""
