"""Findings as commands print them."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict
from typing import Final

from aquifer_core.health.findings import Finding

from aquifer_admin.documents import Document

_MAX_LINES: Final = 20


def finding_documents(findings: Iterable[Finding]) -> list[Document]:
    """For the JSON output."""
    return [
        asdict(each)
        | {
            "partitions": [
                {"topic": topic, "partition": number} for topic, number in each.partitions
            ]
        }
        for each in findings
    ]


def finding_lines(findings: Sequence[Finding]) -> list[str]:
    """For the terminal."""
    lines = [
        f"{each.severity.capitalize()}: {each.text} [{each.code}]" for each in findings[:_MAX_LINES]
    ]
    if len(findings) > _MAX_LINES:
        lines.append(f"{len(findings) - _MAX_LINES} more findings are listed in the JSON output.")
    return lines
