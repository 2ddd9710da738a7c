"""Says what is wrong with a link, from its manager's report.

A link copies topics from a source cluster. A *promotion* first *seals* a topic, which ends the
copying, and then makes it writable. In a link's `status`, `topics` are the topics that are not
writable yet, `promoted` are those that are sealed or writable, and `report` is the manager's last
report. A topic's `lag` counts the source's offsets that it lacks.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.links import named, unfence_command
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments, shortened

_SILENT_MS: Final = 60_000
_BEHIND_MS: Final = 300_000
_EXPIRED_MS: Final = 24 * 3_600_000
_MAX_OF_A_KIND: Final = 20


def link_findings(status: pb.ListLinksResponse, reported_ms: int) -> list[Finding]:
    """Returns a link's findings, at most `_MAX_OF_A_KIND` for each code.

    `reported_ms` is the database's time of the manager's last report. A status without a link lists
    copies whose link was deleted.
    """
    if not status.HasField("link"):
        return [_orphan_finding(topic) for topic in status.topics[:_MAX_OF_A_KIND]]
    by_code: dict[str, list[Finding]] = {}
    for finding in (
        *_link_down_findings(status, reported_ms),
        *_source_findings(status),
        *_topic_findings(status),
    ):
        by_code.setdefault(finding.code, []).append(finding)
    return [finding for alike in by_code.values() for finding in alike[:_MAX_OF_A_KIND]]


def promotion_state(
    status: pb.ListLinksResponse, promotion: pb.Promotion
) -> pb.PromoteLinkResponse:
    """Returns how far a promotion has got: the topics that are promoted, and what blocks the rest.

    The manager's blockers and review count only if its report is about this promotion.
    """
    wanted = {*promotion.topics, *promotion.reviewed_topics}
    # A topic passes from copying to sealed to writable. It counts as promoted once it is sealed.
    not_writable = [topic for topic in status.topics if topic.name in wanted]
    copying = {topic.name for topic in not_writable if not topic.sealed}
    promoted = [topic for topic in status.promoted if topic.name in wanted - copying]
    is_report_current = status.report.promotion_id == promotion.id
    is_unfinished = len(promoted) < len(wanted) or bool(not_writable)
    blockers: Sequence[str]
    if not is_unfinished:
        blockers = ()
    elif is_report_current and status.report.blockers:
        blockers = status.report.blockers
    else:
        blockers = ["no manager has taken the promotion up; see `aquifer status`"]
    has_review = is_report_current and status.report.HasField("review")
    return pb.PromoteLinkResponse(
        promoted=promoted,
        done=not blockers,
        blockers=blockers,
        review=status.report.review if has_review else None,
        lag=sum(row.lag for row in status.report.topics if row.name in copying),
    )


def _link_down_findings(status: pb.ListLinksResponse, reported_ms: int) -> Iterator[Finding]:
    """Yields a finding if the link's manager is silent, or reports that it cannot continue.

    It is only a warning if all the link's topics are promoted and writable.
    """
    name = status.link.name
    if abs(status.now_ms - reported_ms) > _SILENT_MS:
        silent = as_duration(abs(status.now_ms - reported_ms))
        cause = f"no manager has reported on link {name} for {silent}"
        remedy = "start one of this release, or see the managers' logs"
    elif status.report.problem:
        cause, remedy = f"link {name} cannot continue: {status.report.problem}", ""
    else:
        return
    if status.promoted and not status.topics:
        remedy = f"if the source is gone for good, run `aquifer link delete {shell_arguments(name, options='--force')}`"
        yield replace(FindingCode.LINK_DOWN.found(name, cause, remedy), severity=Severity.WARNING)
    else:
        yield FindingCode.LINK_DOWN.found(name, cause, remedy)


def _source_findings(status: pb.ListLinksResponse) -> Iterator[Finding]:
    """Yields the findings about a source that responds.

    They name what the link cannot copy from it, patterns that match nothing, and writes that an
    interrupted promotion may have left denied there.
    """
    name, report = status.link.name, status.report
    if status.topics:
        for obstacle in report.obstacles:
            yield FindingCode.LINK_BLOCKED.found(name, f"link {name} {obstacle}", "")
    if report.matches_no_group and status.topics:
        yield FindingCode.LINK_EMPTY.found(
            name,
            f"the pattern {shortened(status.link.groups, 100)!r} of link {name} matches no group of the source",
            (
                f"run `aquifer link alter {shell_arguments(name, options='--groups PATTERN')}`; "
                "separate names with |, as in 'billing|audit'"
            ),
        )
    # These topics may have a fence at the source, although no promotion of them is requested.
    if left_fenced := sorted(set(status.fenced) - set(status.requested)):
        unfence = unfence_command(name, needs_login=bool(status.link.key_id))
        [cause] = named(
            f"an interrupted promotion of link {name} may have left writes denied at the source, for",
            left_fenced,
        )
        yield FindingCode.SOURCE_FENCED.found(
            name, cause, f"repeat the promotion, or run {unfence}"
        )
    has_topic = status.topics or status.promoted or report.topics
    if status.HasField("report") and not (has_topic or report.problem):
        yield FindingCode.LINK_EMPTY.found(
            name,
            f"no topic that the user of link {name} may describe matches {shortened(status.link.topics, 100)!r}",
            f"grant that right, or run `aquifer link alter {shell_arguments(name, options='--topics PATTERN')}`"
            " with a regular expression for whole names, such as 'orders.*'",
        )


def _topic_findings(status: pb.ListLinksResponse) -> Iterator[Finding]:
    """Yields the findings about each topic in the manager's report.

    A promoted topic gets one if the source has records that were not copied, or cannot be watched.
    A topic that is being copied gets one if it is blocked, far behind, being copied again, or has
    missed records that expired at the source.
    """
    link, now_ms, delay_ms = status.link, status.now_ms, status.report.delay_ms
    copying = {topic.topic_id for topic in status.topics if not topic.sealed}
    promoted = {topic.topic_id for topic in status.promoted}
    see_status = f"see `aquifer link status {shell_arguments(link.name)}`"
    for topic in status.report.topics:
        name = topic.name
        if topic.topic_id in promoted and topic.lag:
            details = f": {topic.left_behind}" if topic.left_behind else ""
            yield FindingCode.SOURCE_WRITTEN.found(
                name,
                (
                    f"the source of link {link.name} has {topic.lag:,} offsets of {name} that "
                    f"were not copied before its promotion{details}"
                ),
                (
                    "move their producer here and copy those records yourself; "
                    f"`aquifer link delete {shell_arguments(link.name, options='--force')}` ends "
                    "this finding"
                ),
            )
        if topic.topic_id in promoted and topic.problem:
            cause = f"link {link.name} cannot watch {name} for later records: {topic.problem}"
            yield replace(FindingCode.LINK_DOWN.found(name, cause, ""), severity=Severity.WARNING)
        # The remaining findings concern topics that are being copied, or that have no id here.
        if topic.topic_id and topic.topic_id not in copying:
            continue
        # `complete_ms` is when the copy last had all of the source's records; 0 if that is unknown.
        behind_ms = now_ms - topic.complete_ms
        if topic.problem:
            yield FindingCode.LINK_BLOCKED.found(
                name, f"link {link.name} cannot copy {name}: {topic.problem}", ""
            )
        elif topic.lag and topic.complete_ms and behind_ms > _BEHIND_MS + delay_ms:
            cause = (
                f"{name} lacks {topic.lag:,} offsets of its source, and has been behind for "
                f"{as_duration(behind_ms)}"
            )
            yield FindingCode.LINK_BEHIND.found(name, cause, see_status)
        if topic.restarts and topic.lag:  # The copy has begun again, and has not caught up.
            yield FindingCode.LINK_RESTARTED.found(
                name,
                (
                    f"link {link.name} had missed a tombstone of {name}, and is copying it again; "
                    f"this is attempt {topic.restarts + 1}"
                ),
                "raise the link's --rate, or the topic's delete.retention.ms at the source",
            )
        # Records that expired at the source are reported for `_EXPIRED_MS` afterwards.
        if topic.expired_offsets and now_ms - topic.expired_ms < _EXPIRED_MS:
            yield FindingCode.LINK_TOO_LATE.found(
                name,
                (
                    f"{topic.expired_offsets:,} offsets of {name} expired at the source before "
                    f"link {link.name} had copied them"
                ),
                "raise the link's --rate, lower its --delay, or raise the source's retention",
            )


def _orphan_finding(topic: pb.LinkedTopic) -> Finding:
    promote = shell_arguments(topic.link, topic.name, options="--force")
    return FindingCode.LINK_BLOCKED.found(
        topic.name,
        f"{topic.name} is a read-only copy whose link was deleted",
        f"create the link again under its name, run `aquifer link promote {promote}` to keep the copy as it is,"
        f" or run `aquifer topics delete {shell_arguments(topic.name)}`",
    )
