"""Reads links with the progress of their topics.

A link copies topics from a source cluster, and its manager reports the progress. A promotion seals
a copied topic, which ends the copying, and then makes it writable.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.brokers import address_text
from aquifer_core.config.withholding import withheld_findings
from aquifer_core.errors import InvalidRequestError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.convert.health import finding_from_pb

from aquifer_admin.services.metadata import Metadata, Snapshot

POLL_S: Final = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicStatus:
    """A topic of a link. Offsets are sums over its partitions.

    Attributes:
        state: A topic is `promoting` from the end of its copy until it takes writes, and `refused` if it has no copy.
        lag: The offsets that the source has and the copy lacks; None until the source has been read.
        percent: The share of the source's offsets that the copy has, rounded down; None if that is unknown.
        behind_ms: The age of the newest state of the source that the copy has whole; None if that is unknown.
        notes: What keeps it from a promotion, or what a forced one has left behind.
    """

    topic: str
    state: Literal["copying", "promoting", "promoted", "refused"]
    copied_offsets: int
    lag: int | None
    percent: int | None = None
    behind_ms: int | None
    notes: Sequence[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenItem:
    """Something that holds up a promotion, as in `ChecklistItem`."""

    kind: str
    text: str
    remedy: str
    is_passing: bool = False

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


def items_from_pb(items: Iterable[pb.ChecklistItem]) -> list[OpenItem]:
    """Converts the items of a report or of a review."""
    return [
        OpenItem(kind=one.kind, text=one.text, remedy=one.remedy, is_passing=one.is_passing)
        for one in items
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkStatus:
    """A link. The bytes count from when its present manager took it.

    Attributes:
        name: Empty for topics whose link no longer exists.
        excluded_topics, groups: The patterns of `--exclude` and `--groups`; None without the option.
        delay_ms: The present time between two segments of a partition that has caught up; None before the first report.
        key_id: The key that its login is sealed with; None if the login has no secret.
        checklist: What holds up a promotion of all its copies; None if it has none, or no manager has said lately.
        fenced: The topics that are not promoted, and may have a fence at the source.
        not_checked: What the checklist cannot see, each with its remedy.
    """

    name: str
    source: str
    source_cluster_id: str
    pattern: str
    excluded_topics: str | None
    groups: str | None
    max_bytes_per_second: int | None
    delay_ms: int | None
    skipped: Sequence[str]
    key_id: str | None
    broker_bytes: int
    bucket_bytes: int
    not_copied: Sequence[str]
    topics: Sequence[TopicStatus]
    findings: Sequence[Finding]
    shared_access: bool = False
    checklist: Sequence[OpenItem] | None = None
    fenced: Sequence[str] = ()
    not_checked: Sequence[str] = ()


async def read_links(metadata: Metadata) -> list[LinkStatus]:
    """Lists all links."""
    return list(map(link_status, await metadata.list_links()))


async def read_link(
    metadata: Metadata,
    name: str,
    wait_s: float = 0,
    until: Callable[[pb.ListLinksResponse], bool] = lambda found: found.HasField("report"),
) -> pb.ListLinksResponse:
    """Returns a link, after polling for up to `wait_s` until the condition `until` holds.

    The default condition is that the link's manager has made its first report.

    Raises:
        RemoteResourceNotFoundError: The link does not exist.
    """
    if not name:
        raise InvalidRequestError("the name of a link cannot be empty")
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + wait_s
    while True:
        [found] = await metadata.list_links(name=name)
        if until(found) or loop.time() >= deadline_s:
            return found
        await asyncio.sleep(POLL_S)


async def read_copied_offsets(
    metadata: Metadata, link: pb.ListLinksResponse
) -> list[tuple[str, tuple[str, int]]]:
    """Lists the group, and the topic and partition, of each offset that a link has stored."""
    names = {topic.topic_id: topic.name for topic in link.topics}
    pages = await metadata.list_copied_offsets(name=link.link.name, with_shares=True)
    rows = (row for page in pages for row in page.offsets if row.topic_id in names)
    return [(row.group_id, (names[row.topic_id], row.partition)) for row in rows]


def link_status(found: pb.ListLinksResponse) -> LinkStatus:
    """Combines a link's definition with its manager's report.

    A delay that the operator has set on the link takes precedence over the reported delay.
    """
    link, report = found.link, found.report
    findings = list(map(finding_from_pb, found.findings))
    return LinkStatus(
        name=link.name,
        source=",".join(address_text((row.host, row.port)) for row in link.bootstrap),
        source_cluster_id=link.source_cluster_id,
        pattern=link.topics,
        excluded_topics=link.excluded_topics or None,
        groups=link.groups or None,
        max_bytes_per_second=link.max_bytes_per_second or None,
        delay_ms=link.delay_ms if link.HasField("delay_ms") else report.delay_ms or None,
        skipped=list(link.skipped),
        key_id=link.key_id or None,
        broker_bytes=report.broker_bytes,
        bucket_bytes=report.bucket_bytes,
        not_copied=list(report.not_copied),
        topics=sorted(_topics(found), key=lambda row: row.topic),
        findings=findings,
        shared_access=link.copies_shared_access,
        checklist=_checklist(found, findings),
        fenced=list(found.fenced),
        not_checked=list(report.not_checked),
    )


def _checklist(found: pb.ListLinksResponse, findings: Sequence[Finding]) -> list[OpenItem] | None:
    """Returns what holds up a promotion of a link's topics, or None if the report does not tell.

    The report must cover every topic that is being copied, and there must be such a topic. An empty
    checklist would say that the topics are ready, so it is not trusted while the link is down.
    """
    report = found.report
    # Stored by 0.5.0: a report without a checklist, until a manager replaces it.
    if not report.has_checklist:
        return None
    copying_ids = {topic.topic_id for topic in found.topics if not topic.sealed}
    reported_ids = {row.topic_id for row in report.topics}
    if not copying_ids or not copying_ids <= reported_ids:
        return None
    is_down = any(
        (finding.code, finding.subject) == (FindingCode.LINK_DOWN, found.link.name)
        for finding in findings
    )
    if is_down and not report.checklist:
        return None
    return items_from_pb(report.checklist)


def withheld_of(snapshot: Snapshot, names: Iterable[str]) -> list[Finding]:
    """The findings for those of the named topics that brokers withhold."""
    wanted = set(names)
    return withheld_findings(
        snapshot.brokers, (one for one in snapshot.topics if one.name in wanted)
    )


def with_withheld(link: LinkStatus, snapshot: Snapshot) -> LinkStatus:
    """Adds the findings for the link's topics that brokers withhold.

    `aquifer status` has them for all topics together.
    """
    names = {row.topic for row in link.topics if row.state != "refused"}
    return replace(link, findings=[*withheld_of(snapshot, names), *link.findings])


def is_checked(found: pb.ListLinksResponse) -> bool:
    """Whether the manager has reported, and has made the checklist if the link has a topic."""
    return found.HasField("report") and (
        not found.topics or link_status(found).checklist is not None
    )


def _percent(row: pb.TopicProgress) -> int | None:
    """Returns the percentage of the source's retained offsets that are copied, or None if unknown."""
    if not row.lag:
        return 100 if row.seen_ms else None
    retained = row.retained_offsets
    return (retained - row.lag) * 100 // retained if retained >= row.lag else None


def _topics(found: pb.ListLinksResponse) -> Iterator[TopicStatus]:
    """Yields the status of a link's topics: those being copied, promoted ones, then refused ones.

    A topic's lag is unknown while `seen_ms` is 0, which means that the source has not been read.
    """
    reported = {row.topic_id: row for row in found.report.topics}
    unreported = pb.TopicProgress(blocker="the link has not read the source yet")
    copying = {topic.name: topic.topic_id for topic in found.topics if not topic.sealed}
    sealed = {topic.name for topic in found.topics if topic.sealed}
    for name, topic_id in copying.items():
        row = reported.get(topic_id, unreported)
        yield TopicStatus(
            topic=name,
            state="copying",
            copied_offsets=row.copied_offsets,
            lag=row.lag if row.seen_ms else None,
            percent=_percent(row),
            behind_ms=max(0, found.now_ms - row.complete_ms) if row.complete_ms else None,
            notes=list(filter(None, [row.problem or row.blocker])),
        )
    for promoted in found.promoted:
        row = reported.get(promoted.topic_id, unreported)
        if promoted.name not in copying:
            left_behind_note = f"only the source has {row.left_behind}" if row.left_behind else None
            # While there is a problem, a lag of 0 may be out of date.
            is_lag_known = row.seen_ms and (row.lag or not row.problem)
            yield TopicStatus(
                topic=promoted.name,
                state="promoting" if promoted.name in sealed else "promoted",
                copied_offsets=promoted.copied_offsets,
                lag=row.lag if is_lag_known else None,
                behind_ms=None,
                notes=[*promoted.losses, *filter(None, [row.problem, left_behind_note])],
            )
    for row in found.report.topics:
        # A reported topic has no id if it could not be created in this cluster.
        if not row.topic_id and row.name not in copying:
            yield TopicStatus(
                topic=row.name,
                state="refused",
                copied_offsets=0,
                lag=None,
                behind_ms=None,
                notes=[row.problem],
            )
