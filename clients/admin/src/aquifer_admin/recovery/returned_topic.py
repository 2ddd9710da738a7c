"""Checks a topic that was created again under its old id."""

from aquifer_core.health.findings import Finding, FindingCode

from aquifer_admin.health.audit import read_audit
from aquifer_admin.recovery.cluster_restore import RecoveryState, await_newer_manifest
from aquifer_admin.services.connection import Session


async def audit_returned_topic(session: Session, topic: str, state: RecoveryState) -> list[Finding]:
    """Returns the audit's findings for a topic, and a warning if a rebuild might omit the topic.

    A rebuild restores topics from the cluster manifest, so this waits briefly for a manifest that
    is newer than the topic. The warning is added if none appears, or if no audit has run
    (`audit.partitions` is None).

    Args:
        state: The recovery state, read just after the topic was created.
    """
    audit = await read_audit(session, topic)
    findings = list(audit.findings)
    if audit.partitions is None or not await await_newer_manifest(session, state):
        cause = f"the cluster manifest may not have {topic} yet, and a rebuild would leave it out"
        findings.append(FindingCode.CHECK_SKIPPED.found(topic, cause, "keep a manager running"))
    return findings
