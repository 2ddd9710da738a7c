"""Reports of verified, rewrapped and warmed segments."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from aquifer_core.text.amounts import as_bytes

from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import counted
from aquifer_admin.segments.each_segment import Outcomes
from aquifer_admin.segments.rewrapping import Rewrapped
from aquifer_admin.segments.verification import Verified
from aquifer_admin.segments.warming import Warmed
from aquifer_admin.terminal.columns import ERROR, FAILURE, PARTITION, SEGMENT_ID, SIZE, START, TOPIC
from aquifer_admin.terminal.render import Column, Report, stacked, table

_ERROR = (SEGMENT_ID, *FAILURE)
_REWRAPPED = (
    SEGMENT_ID,
    PARTITION,
    START,
    Column(key="previous_key_id", header="PREVIOUS KEY"),
    Column(key="key_id", header="KEY"),
    ERROR,
)
_VERIFIED = (
    SEGMENT_ID,
    TOPIC,
    PARTITION,
    START,
    Column(key="verified_bytes", header="VERIFIED", show=as_bytes, justify="right"),
    Column(
        key="findings",
        header="FINDINGS",
        show=lambda findings: [_finding_line(finding) for finding in findings] or "intact",
        wraps=True,
        bad=bool,
    ),
)
_WARMED = (
    SEGMENT_ID,
    PARTITION,
    START,
    SIZE,
    Column(key="warmed_bytes", header="CACHED", show=as_bytes, justify="right"),
)


def verified_report(outcomes: Outcomes[Verified]) -> Report:
    """Reports verified segments. The exit code is 1 for a finding or an error."""
    rows = [
        {
            **documents.segment(result.segment),
            "verified_bytes": result.verified_bytes,
            "findings": list(map(asdict, result.findings)),
        }
        for result in outcomes.results
    ]
    total = sum(result.verified_bytes for result in outcomes.results)
    return _report("Verified", _VERIFIED, rows, outcomes, verified_bytes=total)


def rewrapped_report(outcomes: Outcomes[Rewrapped]) -> Report:
    """Reports rewrapped segments. The exit code is 1 if one could not be rewrapped."""
    rows = [
        {
            **documents.segment(result.segment),
            "previous_key_id": result.previous_key_id,
            "key_id": result.key_id,
            "is_rewrapped": result.is_rewrapped,
            "error": result.error,
        }
        for result in outcomes.results
    ]
    total = sum(result.is_rewrapped for result in outcomes.results)
    return _report("Rewrapped", _REWRAPPED, rows, outcomes, rewrapped=total)


def warmed_report(outcomes: Outcomes[Warmed]) -> Report:
    """Reports warmed segments. The exit code is 1 for an error."""
    rows = [
        {**documents.segment(result.segment), "warmed_bytes": result.warmed_bytes}
        for result in outcomes.results
    ]
    total = sum(result.warmed_bytes for result in outcomes.results)
    return _report("Warmed", _WARMED, rows, outcomes, warmed_bytes=total)


def other_plugin_text(count: int) -> str:
    """Returns the sentence about segments that a command has left out."""
    return f"Left out: {counted(count, 'segment')} that another storage plugin wrote."


def _report(
    title: str,
    columns: Sequence[Column],
    rows: list[Document],
    outcomes: Outcomes[Any],
    **totals: int,
) -> Report:
    """Returns the report of an operation on segments: `rows`, then the skipped and failed ones.

    `title` is the operation's past participle, such as "Verified". `totals` are added to the JSON
    document.
    """
    errors = [
        {"segment_id": segment_id, "error_reason": error.reason.value, "error": error.message}
        for segment_id, error in outcomes.errors
    ]
    parts = [table(title, columns, rows)]
    if outcomes.deleted:
        parts.append(f"Deleted during the run: {', '.join(outcomes.deleted)}")
    if outcomes.of_another_plugin:
        parts.append(other_plugin_text(len(outcomes.of_another_plugin)))
    if errors:
        parts.append(table(f"Not {title.lower()}", _ERROR, errors))
    document = {
        "ok": outcomes.ok,
        **totals,
        "segments": rows,
        "deleted": outcomes.deleted,
        "errors": errors,
        **({"of_another_plugin": outcomes.of_another_plugin} if outcomes.of_another_plugin else {}),
    }
    return Report(document=document, body=stacked(*parts), exit_code=int(not outcomes.ok))


def _finding_line(found: Document) -> str:
    chunk = "" if found["chunk"] is None else f" chunk {found['chunk']}"
    position = "" if found["position"] is None else f" at {found['position']}"
    return f"{found['part']}{chunk}{position}: {found['message']}"
