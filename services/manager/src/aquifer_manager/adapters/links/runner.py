"""Runs one link, which copies the topics of a source cluster, in rounds.

A round reads the link's state, looks at the source, advances a promotion, starts copies, and
prepares a report. A *look* is one reading of the source's topics and offsets. Some looks also read
the *details*: configs, group offsets and ACLs. A *problem* is the text of a failure, and is empty
after a success. An *item* is a checklist entry that stands in the way of a promotion.
"""

import asyncio
import json
import math
from collections.abc import Awaitable, Collection
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, Self

import structlog
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer.storage.v1.secret_service_pb2 import OpenSecretRequest
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.cluster_metadata.links import GROUPS, LinkPatterns, login_purpose, named
from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    InvalidRequestError,
    PreconditionError,
    UnavailableError,
)
from aquifer_core.text.escaping import shell_arguments, shortened
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_manager.adapters.links.access import Access
from aquifer_manager.adapters.links.applications import Applications
from aquifer_manager.adapters.links.copiers import COPIERS, Copiers, Due
from aquifer_manager.adapters.links.denied import DeniedTopics
from aquifer_manager.adapters.links.expiring import ExpiringOffsets
from aquifer_manager.adapters.links.failure import Failure
from aquifer_manager.adapters.links.following import Topics
from aquifer_manager.adapters.links.groups import GroupOffsets
from aquifer_manager.adapters.links.partition import PartitionCopy
from aquifer_manager.adapters.links.parts import LinkContext, LinkParts
from aquifer_manager.adapters.links.promotion import Promotion, item_to_pb, items_of
from aquifer_manager.adapters.links.settings import Settings
from aquifer_manager.adapters.links.source import Login, Source
from aquifer_manager.adapters.links.topic import TopicCopy
from aquifer_manager.domain.links.checklist import (
    Item,
    shortlist,
    unknown_configs,
    withheld_records,
)
from aquifer_manager.domain.links.pacing import automatic_delay_ms

logger = structlog.get_logger(__name__)

_ROUND_S: Final = 1.0
_HURRIED_ROUND_S: Final = 0.25
_DETAILS_S: Final = 5.0
"""The shortest time between two readings of the configs, groups and ACLs."""
_EVERYTHING_S: Final = 300.0
"""Group offsets and ACLs are stored this often even if the source has not changed them, since they
may have gone here.
"""
_ENTRY_S: Final = 0.001
"""The pause between two readings grows by this for each partition or offset in them, which bounds
the load on both sides.
"""
_ENTRIES_PER_TOPIC: Final = 10
"""A topic's details count as this many entries."""
_ENTRIES_PER_REPORT_ROW: Final = 4
_EVERYTHING_PAUSE_FACTOR: Final = 10
_CONTROL_TIMEOUT_S: Final = 10.0
_FETCH_TIMEOUT_S: Final = 60.0
_MAX_BLOCKERS: Final = 20
_MAX_BLOCKER_CHARS: Final = 6000
_ABSENCE_S: Final = 15.0
"""A look that is this late may have missed an outage of the source."""


class LinkRunner:
    """Runs a link while its context is open. It keeps nothing that a successor needs."""

    def __init__(self, parts: LinkParts, run: pb.LinkRun) -> None:
        self._context = context = LinkContext(parts, run)
        self._topics = Topics(context)
        self._groups = GroupOffsets(context)
        self._access = Access(context)
        self._expiring = ExpiringOffsets(context)
        self._applications = Applications(context, self._topics, self._groups)
        self._settings = Settings(context)
        # The link's fences in the database, and those that a cluster manifest already lists.
        self._fenced, self._stored_fences = set[str](), set[str]()
        self._denied = DeniedTopics(context)
        self._client_failure = Failure()
        self._source: Source | None = None
        self._copiers: Copiers | None = None
        self._connections = AsyncExitStack()
        self._promotion: Promotion | None = None
        self._version = 0  # The version of the link's state that `_sync` has last applied.
        self._sealed_login = b""  # The encrypted login for the source, if the link has one.
        self._report: pb.LinkReport | None = None  # The report that the next `_sync` sends.
        # The latest problem of each part of a round.
        self._source_problem = self._groups_problem = ""
        self._access_problem = self._checks_problem = ""
        # When to look next, to read the details, to store even unchanged details, and to report.
        self._look_due_s = self._details_due_s = -math.inf
        self._everything_due_s = self._report_due_s = -math.inf
        self._looked_s = -math.inf
        self._loop = SupervisedLoop(
            "manager link", self._round, interval_s=_ROUND_S, backoff_max_s=2.0
        )

    async def __aenter__(self) -> Self:
        await self._loop.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._loop.__aexit__()
        await self._disconnect()

    def is_hurried(self, topic: str) -> bool:
        """Whether a promotion or a dry run waits for a topic."""
        return self._promotion is not None and topic in self._promotion.names

    async def _round(self) -> None:
        """Runs one round, and brings the next one forward during a promotion or after a change.

        The round's report is sent by the next round's `_sync`.
        """
        topics = self._topics
        try:
            await self._sync()
        except ConcurrentUpdateError:
            # This manager does not hold the link. `Links.claim` will stop this runner.
            logger.info("link_not_held", link=self._context.run.name)
            return
        manifest_problem = await _problem_of(self._record())
        promotion, at_ms = self._promotion, self._context.clock.now_ms()
        is_look_due = self._context.clock.monotonic_s() >= self._look_due_s
        if promotion and promotion.is_uploading(self._context.clock.monotonic_s()):
            # A look would only delay the promotion's queued uploads.
            await asyncio.sleep(_HURRIED_ROUND_S)
            self._loop.wake()
            return
        if is_look_due or promotion:
            await topics.refresh_copies()
            self._source_problem = await _problem_of(self._look(promotion, is_due=is_look_due))
            self._looked_s = self._context.clock.monotonic_s()
            self._context.reaches_source = not self._source_problem
        # Blockers tell the operator's command what its promotion is waiting for.
        blockers: list[str] = []
        if topics.sealed:  # Sealed topics become writable only once a manifest lists them.
            blockers = [manifest_problem or "the promotion is stored in the bucket"]
        if promotion:
            items = await self._advance(promotion, at_ms)
            waits_only_for_manifest = bool(blockers) and not promotion.chosen
            if not waits_only_for_manifest:
                blockers = list(map(str, items))
        if is_look_due or promotion:
            self._start_copies()
        if is_look_due or promotion or self._context.clock.monotonic_s() >= self._report_due_s:
            self._report = self._build_report(manifest_problem, blockers)
        await self._hurry_next_round(promotion, blockers)

    async def _hurry_next_round(self, promotion: Promotion | None, blockers: list[str]) -> None:
        """Starts the next round early if a promotion is running, or a topic has changed.

        A promotion gets a short pause between its rounds, unless it has just sealed its topics.
        """
        if promotion or self._topics.has_news:
            self._topics.has_news = False
            has_sealed = promotion and promotion.chosen and not (promotion.is_dry_run or blockers)
            await asyncio.sleep(_HURRIED_ROUND_S if promotion and not has_sealed else 0)
            self._loop.wake()

    async def _sync(self) -> None:
        """Sends the pending report to the metadata service, and applies the returned state."""
        context = self._context
        state = await context.service.sync_link(
            run=context.run, report=self._report, reported_link=context.link, version=self._version
        )
        if state.HasField("link"):  # It is set only if the cluster metadata has changed.
            await self._apply_metadata(state)
        self._version, self._report = state.version, None
        await self._match_promotion(state)

    async def _apply_metadata(self, state: pb.SyncLinkResponse) -> None:
        """Applies the link's definition, fences and topics from the cluster metadata.

        A changed definition or login closes the connections. After such a change, or if there is a
        new topic or partition, the next look comes at once and reads everything.
        """
        context = self._context
        if (state.link, state.sealed_properties) != (context.link, self._sealed_login):
            await self._disconnect()
            context.link, self._sealed_login = state.link, state.sealed_properties
            context.patterns = LinkPatterns(
                state.link.topics, state.link.excluded_topics, state.link.groups
            )
            context.quota.set_rate(state.link.max_bytes_per_second or None)
            self._look_due_s = self._details_due_s = self._everything_due_s = -math.inf
        context.enforces_acls, self._fenced = state.enforces_acls, set(state.fenced)
        context.guards_protected = state.guards_protected
        context.withholding_brokers = list(state.withholding_brokers)
        self._stored_fences &= self._fenced
        counts_before = {
            copy.topic_id: len(copy.partitions) for copy in self._topics.copying.values()
        }
        self._topics.adopt(state)
        has_new_partitions = any(
            counts_before.get(copy.topic_id) != len(copy.partitions)
            for copy in self._topics.copying.values()
        )
        if has_new_partitions:
            self._look_due_s = self._details_due_s = self._everything_due_s = -math.inf

    async def _match_promotion(self, state: pb.SyncLinkResponse) -> None:
        """Starts, replaces or drops the promotion, to match the operator's request in `state`."""
        # A holding request only keeps other promotions out while the command changes fences.
        is_requested = state.HasField("promotion") and not state.promotion.is_holding
        requested = state.promotion if is_requested else None
        if self._promotion and self._promotion.request != requested:
            self._promotion.release()
            self._promotion = None
        if requested and not self._promotion:
            self._promotion = Promotion(self._context, self._topics, requested)
            if not requested.only_copies:  # It is not just a request to catch up.
                # Both the groups and the logs must stay unchanged for a while before a promotion.
                # Reading the groups at once lets these two waits overlap.
                self._look_due_s = self._details_due_s = -math.inf
                self._applications.forget()
            await _problem_of(self._begin_uploads(self._promotion))

    async def _begin_uploads(self, promotion: Promotion) -> None:
        """Starts copying the last records of a new promotion's topics at once.

        The first full look takes seconds, during which the source's clients may already be stopped.
        """
        if self._source and not (self._source_problem or promotion.request.force):
            await self._topics.refresh_copies()
            await self._topics.look(
                self._source,
                promotion.names,
                is_forced=False,
                only_hurried=True,
                with_configs=False,
            )
            self._start_copies()

    async def _record(self) -> None:
        """Writes a cluster manifest if a change waits for one, and then lets that change proceed.

        The manifest must list a new topic before its first segment, a sealed topic before it is
        opened for writes, and a fence before it is created at the source.
        """
        context, topics = self._context, self._topics
        new = [copy for copy in topics.copying.values() if not copy.is_recorded]
        has_new_fences = self._fenced != self._stored_fences
        if new or topics.sealed or has_new_fences:
            await context.parts.write_manifest()
        if has_new_fences:
            self._stored_fences, topics.has_news = set(self._fenced), True
            self._report_due_s = -math.inf
        for copy in new:
            # `has_news` brings the next report forward. Deleting the link needs a report of the
            # topic as soon as the topic has a segment.
            copy.is_recorded = topics.has_news = True
        if topics.sealed:
            await context.service.open_linked_topics(run=context.run, topic_ids=topics.sealed)
            topics.sealed = []

    async def _look(self, promotion: Promotion | None, *, is_due: bool) -> None:
        """Reads the source's topics and offsets and, if they are due, reads and stores the details.

        Group offsets are read before the logs, so that no offset is stored for records that the
        link has not seen.

        `is_due` is True for a regular look, and False for the extra looks of a promotion. An extra
        look covers only the promotion's topics. The exception is the last look before the topics
        are sealed (`is_last`), which covers all topics and all details.
        """
        context, topics, clock = self._context, self._topics, self._context.clock
        now_s = clock.monotonic_s()
        may_have_missed_outage = now_s > max(self._look_due_s, self._looked_s) + _ABSENCE_S
        self._look_due_s = now_s + _ROUND_S / 2 if is_due else self._look_due_s
        source = self._source = self._source or await self._connect()
        if self._source_problem or not source.brokers:
            await source.topics(())  # This refreshes the list of brokers.
        if self._source_problem or may_have_missed_outage:
            # The source may have lost records in an outage, so the copies are compared with it.
            topics.doubt_histories()

        is_last = promotion is not None and promotion.is_ripe and bool(promotion.chosen)
        with_details = is_last or (is_due and now_s >= self._details_due_s)
        with_groups = with_details and bool(topics.copying) and GROUPS not in context.link.skipped
        # With `everything`, even the details that have not changed are stored.
        everything = is_last or now_s >= self._everything_due_s
        topic_ids = {name: copy.topic_id for name, copy in topics.copying.items()}
        last_topics = promotion.chosen if promotion and is_last else ()
        promoting = {copy.name: len(copy.partitions) for copy in last_topics}
        if with_details:
            await self._settings.read_own()
            if with_groups:
                self._groups_problem = await _problem_of(
                    self._groups.read(
                        source, topics.copying, promoting=promoting, everything=everything
                    )
                )
            else:
                self._groups_problem = ""
        hurried = promotion.names if promotion else ()
        await topics.look(
            source,
            hurried,
            is_forced=promotion is not None and promotion.request.force,
            only_hurried=not (is_due or is_last),
            with_configs=with_details,
        )
        if is_due:
            self._look_due_s += topics.source_partitions * _ENTRY_S
        if with_details:
            await self._store_details(
                source, topic_ids, with_groups=with_groups, everything=everything, is_last=is_last
            )
            self._schedule_details(now_s, everything=everything)

    async def _store_details(
        self,
        source: Source,
        topic_ids: dict[str, str],
        *,
        with_groups: bool,
        everything: bool,
        is_last: bool,
    ) -> None:
        """Stores the group offsets that a look has read, copies ACLs and quotas, and runs `_check`.

        Args:
            topic_ids: The ids, by name, of the topics whose group offsets were read.
            with_groups: The look has tried to read group offsets.
            everything: Store even what has not changed.
            is_last: This is the last look before a promotion seals its topics.
        """
        topics = self._topics
        if everything and not is_last:
            # The rights of the link's user may have changed, so denied topics are tried again.
            self._applications.forget()
            await self._denied.look(source)
        if with_groups and not self._groups_problem:
            # Offsets are stored only for topics that are known to have the source's history.
            confirmed_ids = {
                name: copy.topic_id for name, copy in topics.copying.items() if copy.is_confirmed
            }
            self._groups_problem = await _problem_of(
                self._groups.store(
                    confirmed_ids, topic_ids.keys() - confirmed_ids, everything=everything
                )
            )
        if topics.copying:
            self._access_problem = await _problem_of(
                self._access.copy(
                    source, topics.is_linked, _protected(topics.copying.values()), anyway=everything
                )
            )
            self._checks_problem = await _problem_of(self._check(source, is_last=is_last))

    def _schedule_details(self, now_s: float, *, everything: bool) -> None:
        """Sets when the details are read next. The pause grows with the link, to bound the load.

        `everything` says that the look at `now_s` has stored even the unchanged details. Unless the
        group offsets have failed, the next such look is scheduled too.
        """
        entries = self._groups.count + _ENTRIES_PER_TOPIC * len(self._topics.copying)
        if everything and not self._groups_problem:
            self._everything_due_s = now_s + max(
                _EVERYTHING_S, _EVERYTHING_PAUSE_FACTOR * entries * _ENTRY_S
            )
        self._details_due_s = now_s + max(_DETAILS_S, entries * _ENTRY_S)

    async def _check(self, source: Source, *, is_last: bool) -> None:
        """Reads what only the checklist needs."""
        copying = self._topics.copying
        await self._applications.read(source, is_last=is_last)
        await self._settings.compare(source, self._groups.types(copying), self._groups.listed)
        await self._expiring.count(copying.values(), anyway=is_last)

    async def _advance(self, promotion: Promotion, at_ms: int) -> list[Item]:
        """Advances the promotion after the look at `at_ms`, and returns the items that it waits for.

        The items that are not about the logs count only once the logs are complete (`is_ripe`), or
        if the source has failed. An error is returned as an item.
        """
        source = None if self._source_problem else self._source
        try:
            with_other_items = promotion.is_ripe or source is None
            return await promotion.advance(
                source, self._items(promotion.chosen) if with_other_items else [], at_ms
            )
        except AquiferError as error:
            return [Item.of_failure(error.message)]

    def _items(self, copies: Collection[TopicCopy]) -> list[Item]:
        """Returns the open items for some topics, except the items about their logs.

        If the source cannot be read, that failure is the only item.
        """
        if self._source_problem:
            return [Item.of_failure(self._source_problem)]
        if not copies:
            return []
        chosen = {copy.name: copy for copy in copies}
        unsettled = (self._groups.unsettled(copy.name) for copy in copies)
        failures = (
            *self._client_problems(),
            self._checks_problem,
            *self._missing_rights(),
            *unsettled,
        )
        return [
            *map(Item.of_failure, filter(None, failures)),
            *self._groups.items(chosen),
            *self._applications.items(chosen.keys()),
            *self._settings.items(chosen, self._groups.types(chosen)),
            *withheld_records(self._context.withholding_brokers, _protected(copies)),
            *self._access.items,
            *unknown_configs({copy.name: copy.configs.unknown for copy in copies if copy.configs}),
            *self._expiring.items(copies),
        ]

    def _start_copies(self) -> None:
        """Updates the delay between segments, and starts copying the partitions that are due.

        A topic is copied only once a manifest lists it, and its source and configs have been read.
        """
        context, copies = self._context, self._topics.copying.values()
        if context.link.HasField("delay_ms"):
            context.delay_ms = context.link.delay_ms
        else:
            lagging_partitions = sum(bool(one.lag) for copy in copies for one in copy.partitions)
            context.delay_ms = automatic_delay_ms(lagging_partitions)
        due: list[Due] = []
        for copy in copies:
            if copy.is_recorded and copy.source is not None and copy.configs is not None:
                is_due = partial(
                    PartitionCopy.is_due,
                    delay_s=copy.delay_s,
                    is_hurried=self.is_hurried(copy.name),
                )
                due += ((copy, partition) for partition in filter(is_due, copy.partitions))
        if self._copiers:
            self._copiers.start(due)

    async def _connect(self) -> Source:
        """Creates the connections to the source, and returns the one for looks.

        The other connections go to a new `Copiers`. A login with secrets is stored encrypted
        (sealed), and the storage service decrypts it.
        """
        link, (_, storage) = self._context.link, self._context.parts.channels
        addresses = [(address.host, address.port) for address in link.bootstrap]
        properties = dict(link.properties)
        if self._sealed_login:
            request = OpenSecretRequest(
                purpose=login_purpose(link.name, addresses), sealed=self._sealed_login
            )
            try:
                opened = await StorageServiceClient(storage).open_secret.send(request)
            except (InvalidRequestError, PreconditionError) as error:
                alter = shell_arguments(link.name, options="--command-config FILE")
                raise InvalidRequestError(
                    f"{error.message}; to give it a new login, run `aquifer link alter {alter}`"
                ) from error
            properties = json.loads(opened.secret)
        login = await asyncio.to_thread(Login, properties)

        def connections(timeout_s: float) -> Source:
            source = Source(login, addresses, link.source_cluster_id, timeout_s)
            self._connections.push_async_callback(source.close)
            return source

        self._copiers = Copiers(
            self._context, (connections(_FETCH_TIMEOUT_S) for _ in range(COPIERS))
        )
        self._connections.push_async_callback(self._copiers.close)
        return connections(_CONTROL_TIMEOUT_S)

    async def _disconnect(self) -> None:
        await self._connections.aclose()
        self._source = self._copiers = None

    def _client_problems(self) -> list[str]:
        problems = {"group offsets": self._groups_problem, "ACLs and quotas": self._access_problem}
        return [f"{what}: {cause}" for what, cause in problems.items() if cause]

    def _missing_rights(self) -> list[str]:
        missing = [*self._groups.missing_rights(), *self._access.missing_rights]
        return [f"cannot copy {what}" for what in missing]

    def _build_report(self, manifest_problem: str, blockers: list[str]) -> pb.LinkReport:
        """Builds the link's report for the metadata service, and schedules the next one.

        A failure to copy group offsets, ACLs or quotas may be transient, so at first it is only a
        note under `not_copied`. If the failure lasts, it is reported under `obstacles` instead.

        Args:
            manifest_problem: Why this round could not write the manifest or open sealed topics.
            blockers: What a promotion is waiting for.
        """
        context = self._context
        now_s, denied, rows = context.clock.monotonic_s(), self._denied, self._topics.progress()
        self._report_due_s = now_s + max(_DETAILS_S, len(rows) * _ENTRIES_PER_REPORT_ROW * _ENTRY_S)
        problems = "; ".join(self._client_problems())
        self._client_failure.note(
            UnavailableError(f"cannot copy {problems}") if problems else None, now_s
        )
        lasting_problem = self._client_failure.lasting(now_s)
        reported_names = {row.name for row in rows}
        notes = [
            *(() if lasting_problem else self._client_problems()),
            *self._groups.notes(),
            *self._access.notes,
            *named("topics that the source lacks", denied.absent(reported_names)),
            *named("internal topics", denied.internal),
        ]
        if denied.denies_some:
            notes.append("topics that the link's user may not describe, if any match")
        copies = self._topics.copying.values()
        rows += denied.refused(reported_names)
        # A row without a topic id stands for a topic of which no copy could be created.
        refused = (Item.of_failure(row.problem).about(row.name) for row in rows if not row.topic_id)
        checklist = shortlist([*refused, *self._items(copies), *items_of(copies)]) if copies else ()
        not_checked = [*self._applications.unchecked(), *self._settings.unchecked] if copies else []
        return pb.LinkReport(
            has_checklist=True,
            watches_writers=True,
            stored_fences=self._stored_fences,
            not_checked=not_checked,
            checklist=map(item_to_pb, checklist),
            review=self._promotion.review if self._promotion else None,
            matches_no_group=self._groups.matches_none and GROUPS not in context.link.skipped,
            problem=manifest_problem or self._source_problem,
            topics=rows,
            obstacles=filter(None, [*self._missing_rights(), lasting_problem]),
            delay_ms=context.delay_ms,
            not_copied=[*notes, *self._topics.notes()],
            broker_bytes=context.broker_bytes,
            bucket_bytes=context.bucket_bytes,
            promotion_id=self._promotion.request.id if self._promotion else "",
            blockers=[
                shortened(blocker, _MAX_BLOCKER_CHARS) for blocker in blockers[:_MAX_BLOCKERS]
            ],
        )


def _protected(copies: Collection[TopicCopy]) -> list[str]:
    return [copy.name for copy in copies if copy.is_protected]


async def _problem_of(work: Awaitable[None]) -> str:
    """Awaits `work`, and returns the message of its `AquiferError`, or "" if it succeeds.

    It is for the parts of a round that the other parts do not depend on.
    """
    try:
        await work
    except AquiferError as error:
        return error.message
    return ""
