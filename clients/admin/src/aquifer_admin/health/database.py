"""Whether the database can be trusted, and what a recovery still needs."""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from aquifer_core.cluster_metadata.internal_topics import INTERNAL_TOPICS
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE
from aquifer_core.cluster_metadata.recovery import AWAITED_JOURNAL, JOURNAL_PENDING
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.escaping import shell_arguments
from aquifer_rpc.kafka_reports import refusal_findings

from aquifer_admin.cluster.lookup import in_parallel, is_expiration_paused
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.database import DatabaseState, Durability, database_state
from aquifer_admin.services.metadata import Metadata, Snapshot

_LISTING_S = 3.0
_OVERDUE_S = 30.0


async def check_database(
    session: Session, snapshot: Snapshot
) -> tuple[list[Finding], Durability | None]:
    """Checks the database, and any recovery in progress, through every replica of the metadata service.

    Returns the findings, and the weakest durability that any replica reports.

    Raises:
        AquiferError: no replica responds.
    """
    recovery = await session.metadata.describe_recovery()
    answers = await in_parallel(map(_describe, session.metadata_replicas))
    states = [state for state in answers if state]  # A replica that has failed gives None.
    outdated = partial(FindingCode.DATABASE_OUTDATED.found, "database")
    findings = [outdated(f"database: {state.error}", "") for state in states if state.error]
    if recovery.outdated and not findings:  # The replica that knows why may not have answered.
        findings.append(
            outdated("recovery: the database is out of date", "see `aquifer metadata rebuild`")
        )
    findings += [
        FindingCode.DATABASE_BLOCKED.found("database", f"database: {blockage}", "")
        for blockage in sorted({state.blockage for state in states if state.blockage})
    ]
    # The ids of the brokers that a recovery waits for. `AWAITED_JOURNAL` stands for the journal.
    awaited = list(recovery.awaited_brokers)
    incomplete = partial(FindingCode.RECOVERY_INCOMPLETE.found, "recovery")
    if AWAITED_JOURNAL in awaited:
        findings.append(incomplete(f"recovery: {JOURNAL_PENDING}", ""))
    # Without topics this may be an Apache Kafka cluster, whose brokers never report.
    elif awaited and snapshot.topics:
        findings.append(incomplete(f"recovery: waiting for brokers {awaited} to start", ""))
    findings += [
        FindingCode.DATABASE_NOT_DURABLE.found("database", warning, "")
        for state in states
        for warning in state.warnings
    ]
    if any(state.manifest_overdue_s > _OVERDUE_S for state in states):
        findings.append(
            FindingCode.MANIFEST_OVERDUE.found(
                "cluster manifest",
                (
                    "the bucket lacks changes that have taken effect, so deletions and other "
                    "requests that wait for it fail"
                ),
                "start a storage service, or look for the loop `awaited manifests` in its log",
            )
        )
    for refusal in sorted({state.watch_refusal for state in states}):
        findings += refusal_findings(refusal)
    enforces_acls = any(ENFORCED_ACLS_FEATURE in broker.features for broker in snapshot.brokers)
    if enforces_acls and (await session.metadata.describe_access_control()).suspended:
        cause = (
            "ACLs and SCRAM users are suspended after a recovery, so only super users are served"
        )
        remedy = "review them, and see `aquifer access confirm`"
        findings.append(FindingCode.ACCESS_SUSPENDED.found("access", cause, remedy))
    reported = (state.durability for state in states if state.durability)
    weakest = min(reported, key=lambda durability: durability.basis.strength, default=None)
    return [*findings, *_topic_findings(snapshot)], weakest


async def lost_segment_findings(session: Session) -> list[Finding]:
    """Returns a finding if the database has no segments, but the bucket has some of Apache Kafka.

    This detects a database that was lost or replaced. Broker nodes detect that by their cluster
    manifest, which Apache Kafka does not have. Only the first segment in the bucket is examined.
    """
    if not (await session.metadata.sample_segments()).segments:
        own_cluster_id = (await session.metadata.describe_owner()).cluster_id
        async with session.storage.list_stored_segments.within(_LISTING_S).open() as listing:
            first = await anext(listing, None)
        # `external` marks a segment of Apache Kafka. Another cluster id means that another
        # database has recorded the segment.
        if first is not None and first.external and first.cluster_id != own_cluster_id:
            cause = (
                "database: it has no segments, but the bucket has some that Apache Kafka tiered "
                "with another database"
            )
            remedy = "keep Kafka away from it, and see `aquifer metadata rebuild --segments-only`"
            return [FindingCode.DATABASE_OUTDATED.found("database", cause, remedy)]
    return []


def _topic_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields findings for topics whose expiration is paused, and for obsolete internal topics."""
    if count := sum(map(is_expiration_paused, snapshot.topics)):
        yield FindingCode.EXPIRATION_PAUSED.found(
            "topics",
            f"retention of {counted(count, 'topic')} is paused after a recovery or a restore",
            "review it with `aquifer metadata confirm`, then add `--apply`",
        )
    # Stored by 0.2.0: an ordinary topic with the name of one of Kafka's internal topics.
    for name in (topic.name for topic in snapshot.topics if topic.name in INTERNAL_TOPICS):
        yield FindingCode.TOPIC_OBSOLETE.found(
            name,
            f"the topic {name} is always empty, so tools that read it see nothing and get no error.",
            f"Run `aquifer topics delete {shell_arguments(name)}`.",
        )


async def _describe(replica: Metadata) -> DatabaseState | None:
    with suppress(AquiferError):  # An outage has its own finding.
        return database_state(await replica.describe_database())
    return None
