"""Validates new topics and creates them in the metadata service.

As in Kafka, -1 as a partition count or a replication factor asks for the default. The *view* is
this broker's copy of the cluster's metadata.
"""

import asyncio
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.bounds.stored import NEW_PARTITIONS, TOPICS_PER_REQUEST
from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.topology import NewTopic, TopicResult
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    ErrorReason,
    InvalidRequestError,
    UnavailableError,
)
from aquifer_core.text.escaping import shortened
from aquifer_rpc.auth.changes import UNCONFIRMED, Change
from aquifer_rpc.request_context import audited_by_caller
from kio.schema.errors import ErrorCode

from aquifer_broker.config.topic_config import validate_topic_configs, warn_of_unused
from aquifer_broker.handlers.authorization.events import audit_changes
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.error_codes import error_code_of, error_code_of_reason

logger = structlog.get_logger(__name__)

_NAME: Final = re.compile(r"[a-zA-Z0-9._-]{1,249}")
_VIEW_WAIT_S: Final = 2.0
_AUTOMATIC_WAIT_S: Final = 2.0
_MAX_AUTOMATIC_TOPICS: Final = 10_000
"""While this many topics are being created automatically, a client that wants another must retry."""
_TOPICS_PER_TURN: Final = 100
_LOGGED_TOPICS: Final = 20


def check_topic_name(name: str) -> str | None:
    """Return why a topic name is invalid, or None (Kafka's `Topic.validate`)."""
    if name in (".", ".."):
        return f"Topic name cannot be {name!r}"
    if not _NAME.fullmatch(name):
        return (
            f"Topic name {shortened(name)!r} is illegal: 1 to 249 characters out of ASCII "
            "letters, digits, '.', '_' and '-'"
        )
    return None


def creation_error_code(
    error: Exception, unavailable: ErrorCode = ErrorCode.request_timed_out
) -> ErrorCode:
    """The code for a request that failed as a whole. An oversized one violates a policy, as in Kafka."""
    limit = error.metadata.get("limit") if isinstance(error, AquiferError) else None
    if limit in (NEW_PARTITIONS.name, TOPICS_PER_REQUEST.name):
        return ErrorCode.policy_violation
    return error_code_of(error, unavailable=unavailable)


class TopicCreation(AbstractAsyncContextManager["TopicCreation"]):
    """Creates topics, explicitly or automatically. Exiting the context cancels creations in progress."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._automatic: dict[str, asyncio.Task[dict[str, ErrorCode]]] = {}

    async def __aexit__(self, *exc: object) -> None:
        tasks = set(self._automatic.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def create(
        self, topics: Sequence[NewTopic], *, validate_only: bool, timeout_s: float
    ) -> list[TopicResult]:
        """Creates topics, and returns their results in request order.

        It waits briefly for this broker to open the partitions that it leads.

        Raises:
            UnavailableError: the metadata service does not respond.
            InvalidRequestError: there are too many topics or partitions; none is created.
        """
        TOPICS_PER_REQUEST.check(len(topics))
        refusals: list[TopicResult | None] = []
        for topic in topics:
            refusals.append(self._refuse(topic))
            if len(refusals) % _TOPICS_PER_TURN == 0:
                await asyncio.sleep(0)
        valid = [topic for topic, refusal in zip(topics, refusals, strict=True) if refusal is None]
        creation_results: list[TopicResult] = []
        if valid:
            async with asyncio.timeout(timeout_s):
                creation_results = await self._services.metadata.create_topics(
                    valid, validate_only=validate_only
                )
            if not validate_only:
                for created in filter(None, (result.topic for result in creation_results)):
                    warn_of_unused(created.configs, {})  # Logs the configs that have no effect.
                await self._await_view(creation_results, timeout_s)
        # Each topic that was not refused takes the next result of the metadata service.
        results = iter(creation_results)
        return [refusal if refusal is not None else next(results) for refusal in refusals]

    async def create_automatically(self, names: Sequence[str], call: Call) -> dict[str, ErrorCode]:
        """Starts to create topics with the cluster's defaults, and returns an error code for each.

        The code is LEADER_NOT_AVAILABLE, which makes the client ask again, for a topic that was
        created or is still being created. It waits only briefly, because the connection's other
        requests queue behind this one; creation continues in the background.
        """
        # `_automatic` maps each topic that is being created to the task that creates it.
        new = [name for name in dict.fromkeys(names) if name not in self._automatic]
        if new and len(self._automatic) + len(new) > _MAX_AUTOMATIC_TOPICS:
            return dict.fromkeys(names, ErrorCode.leader_not_available)
        if new:
            task = asyncio.create_task(self._create_by_name(new, call), name="creation of topics")
            self._automatic.update(dict.fromkeys(new, task))
            task.add_done_callback(lambda _: [self._automatic.pop(name) for name in new])
        tasks = {name: self._automatic[name] for name in names}
        # If all creations were already in progress, an earlier request has waited for them.
        await asyncio.wait(set(tasks.values()), timeout=_AUTOMATIC_WAIT_S if new else 0)
        return {
            name: task.result()[name] if task.done() else ErrorCode.leader_not_available
            for name, task in tasks.items()
        }

    async def _create_by_name(self, names: Sequence[str], call: Call) -> dict[str, ErrorCode]:
        """Creates topics with the defaults, writes the audit log, and returns each one's error code.

        After a timeout or an outage the topics may exist, so they are audited as unconfirmed.
        """
        topics = [NewTopic(name=name, num_partitions=-1, replication_factor=-1) for name in names]
        timeout_s = self._services.config.request_timeout_ms / 1000
        try:
            topics = await self.with_defaults(topics, timeout_s)
            with audited_by_caller():  # Keeps the metadata service from auditing the creation too.
                results = await self.create(topics, validate_only=False, timeout_s=timeout_s)
        except Exception as error:
            if isinstance(error, UnavailableError | DeadlineExceededError | TimeoutError):
                audit_changes(call, ({"topic": name} | UNCONFIRMED for name in names))
            return _not_created(names, error)
        audit_changes(call, _created(topics, results))
        return dict(zip(names, map(_automatic_code, results), strict=True))

    async def with_defaults(self, topics: Sequence[NewTopic], timeout_s: float) -> list[NewTopic]:
        """Returns the topics with each -1 replaced by a default partition count or replication factor.

        A stateless broker uses the defaults of the metadata service, and its own settings where the
        service has none. A broker with disks uses the higher of the two values.

        If the default is one replica, the replication factor stays -1. A coordinated topic would
        otherwise record the 1 as the user's choice.
        """
        if not any(map(_needs_default, topics)):
            return list(topics)
        own = self._services.config.creation_defaults()
        async with asyncio.timeout(timeout_s):
            defaults = own | await self._services.metadata.creation_defaults()
        if not self._services.config.is_stateless:
            # A lower default in the metadata service must not give this broker's clients fewer
            # replicas than it is configured for.
            defaults = {key: max(value, defaults[key]) for key, value in own.items()}
        return [_filled(topic, defaults) if _needs_default(topic) else topic for topic in topics]

    def check_configs(self, configs: Mapping[str, str | None]) -> None:
        """Checks the configs of a new topic.

        Raises:
            InvalidConfigurationError: one is refused.
        """
        validate_topic_configs(
            configs,
            defaults=self._services.config.log_defaults,
            wal_available=bool(self._services.wal_writers),
            remote_storage_available=self._services.config.remote_storage_enabled,
        )

    def _refuse(self, topic: NewTopic) -> TopicResult | None:
        """Returns the failed result of a topic with an invalid name or configs; None if it is valid."""
        if (wrong := check_topic_name(topic.name)) is not None:
            return TopicResult(name=topic.name, reason=ErrorReason.INVALID_TOPIC, message=wrong)
        try:
            self.check_configs(topic.configs)
        except InvalidRequestError as error:
            return TopicResult(name=topic.name, reason=error.reason, message=error.message)
        return None

    async def _await_view(self, results: Sequence[TopicResult], timeout_s: float) -> None:
        """Waits briefly until this broker sees the created topics and has opened their partitions."""
        created_ids = [
            result.topic_id for result in results if result.reason is None and result.topic_id
        ]
        limit_s = min(timeout_s, _VIEW_WAIT_S)
        view = self._services.view
        if await view.wait_until(
            lambda: all(view.topic_by_id(topic_id) is not None for topic_id in created_ids), limit_s
        ):
            await self._services.partitions.wait_settled(limit_s)


def _created(topics: Sequence[NewTopic], results: Sequence[TopicResult]) -> list[Change]:
    return [
        {"topic": topic.name, "topic_id": str(result.topic_id), "partitions": topic.num_partitions}
        for topic, result in zip(topics, results, strict=True)
        if result.reason is None
    ]


def _needs_default(topic: NewTopic) -> bool:
    return not topic.assignments and -1 in (topic.num_partitions, topic.replication_factor)


def _filled(topic: NewTopic, defaults: Mapping[str, int]) -> NewTopic:
    """Returns a topic with its -1s replaced by `defaults`; a default factor of 1 stays as -1."""
    count, factor = topic.num_partitions, topic.replication_factor
    if factor == -1 and defaults[DEFAULT_REPLICATION_FACTOR] > 1:
        factor = defaults[DEFAULT_REPLICATION_FACTOR]
    return replace(
        topic,
        num_partitions=defaults[NUM_PARTITIONS] if count == -1 else count,
        replication_factor=factor,
    )


def _not_created(names: Sequence[str], error: Exception) -> dict[str, ErrorCode]:
    logged = [shortened(name) for name in names[:_LOGGED_TOPICS]]
    logger.warning("topic_not_created", topics=logged, error=str(error))
    return dict.fromkeys(names, creation_error_code(error, ErrorCode.leader_not_available))


def _automatic_code(result: TopicResult) -> ErrorCode:
    if result.reason in (None, ErrorReason.TOPIC_ALREADY_EXISTS):
        return ErrorCode.leader_not_available
    return error_code_of_reason(result.reason)
