"""The options and the result of a scrub."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding

from aquifer_admin.recovery.journal.mirror_scrub import MirrorDamage
from aquifer_admin.recovery.losses import LostRecords


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubOptions:
    """The options of `aquifer scrub`. `accept_loss` needs `heal`, and `timeout_s` is per partition."""

    heal: bool
    accept_loss: bool
    shallow: bool
    timeout_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Scrubbed:
    """What a scrub has found.

    Attributes:
        findings, errors: the damaged segments and the failed checks, each with its partition number.
        truncated: the partitions that have more findings.
        wal: the records in damaged WAL files; None if the topic cannot have WAL files.
        mirror: the damage to the journal's mirror, which all coordinated topics share; None for other topics.
        audit: the audit's findings; None for a partition that was named by topic id, since its topic may be deleted.
        accepted: all gaps that an operator has accepted, now or before.
        other_plugin_segments: the number of segments that were skipped because Aquifer's store never had them.
        lost_remedy: what to do about lost records, if they cannot be accepted with this command.
        notices: what could not be compared, and why; one sentence each.
    """

    findings: Sequence[tuple[int, manager_pb2.TaskAction]]
    errors: Sequence[tuple[int, AquiferError]]
    truncated: Sequence[int]
    wal: Sequence[LostRecords] | None = None
    mirror: Sequence[MirrorDamage] | None = None
    audit: Sequence[Finding] | None = None
    accepted: Sequence[Gap] = ()
    other_plugin_segments: int = 0
    lost_remedy: str | None = None
    notices: Sequence[str] = ()

    @property
    def ok(self) -> bool:
        """Whether everything was checked, and no problem remains."""
        return (
            not (self.errors or self.truncated or self.wal or self.mirror)
            and all(finding.healed for _, finding in self.findings)
            and not any(finding.is_error for finding in self.audit or ())
        )

    @property
    def has_loss_to_accept(self) -> bool:
        """Whether records of an existing topic stay unreadable."""
        unhealed = any(
            not finding.healed and finding.action != "extra" for _, finding in self.findings
        )
        return self.audit is not None and (unhealed or bool(self.wal))

    @property
    def unhealable(self) -> list[Gap]:
        """The offsets of the missing or corrupt segments that have no remedy."""
        return [
            Gap(number, finding.segment.start_offset, finding.segment.end_offset + 1)
            for number, finding in self.findings
            if finding.action in ("missing", "corrupt") and not finding.remedy
        ]

    @property
    def unhealable_records(self) -> int:
        """The number of those offsets."""
        return sum(len(gap.offsets) for gap in self.unhealable)
