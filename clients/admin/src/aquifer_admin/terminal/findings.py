"""Findings as commands print them."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace
from typing import Final

from aquifer_core.health.audit import LOSSES, MOVED_BOUNDS
from aquifer_core.health.findings import Finding, FindingCode

from aquifer_admin.output.documents import Document
from aquifer_admin.terminal.render import Report, stacked

_MAX_LINES: Final = 20


def finding_documents(findings: Iterable[Finding]) -> list[Document]:
    """Converts findings for the JSON output."""

    def places(finding: Finding) -> list[Document]:
        return [{"topic": topic, "partition": number} for topic, number in finding.partitions]

    return [asdict(finding) | {"partitions": places(finding)} for finding in findings]


def finding_lines(findings: Sequence[Finding]) -> list[str]:
    """Formats the first findings for the terminal, one line each."""
    lines = [
        f"{finding.severity.capitalize()}: {finding.text} [{finding.code}]"
        for finding in findings[:_MAX_LINES]
    ]
    if len(findings) > _MAX_LINES:
        lines.append(f"{len(findings) - _MAX_LINES} more findings are listed in the JSON output.")
    return lines


def with_audit(report: Report, findings: Sequence[Finding]) -> Report:
    """Returns a report with the audit's findings added to its document and its body.

    The command has already done its work, so it fails only if a finding proves that records are
    lost.
    """
    # A log end that fell has lost records even if the finding is only a warning, as it is for a
    # topic that allows unclean leader elections.
    is_lost = any(
        (finding.is_error and finding.code in LOSSES | MOVED_BOUNDS)
        or finding.code is FindingCode.LOG_END_FELL
        for finding in findings
    )
    return replace(
        report,
        document=report.document
        | ({"ok": False} if is_lost else {})
        | {"findings": finding_documents(findings)},
        body=stacked(report.body, *finding_lines(findings)),
        exit_code=report.exit_code or int(is_lost),
    )
