"""Optional RemoteLogMetadataManager capability: durable task pauses."""

from collections.abc import AsyncIterator, Collection
from dataclasses import dataclass
from typing import Final, Protocol, runtime_checkable

from aquifer_core.bounds.services import PAUSE_OVERHEAD_BYTES, TASK_PAUSES, check_topic_names
from aquifer_core.errors import InternalError, InvalidRequestError
from aquifer_core.ids import TopicIdPartition

__all__ = ["PauseTarget", "PausesUnsupportedError", "TaskPause", "TaskPauses", "check_new_pauses"]

_MAX_CHARACTERS: Final = 1000

type PauseTarget = TopicIdPartition | str
"""A partition, or a topic name that covers all its partitions regardless of topic id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskPause:
    """An operator's pause of copying and expiration.

    Attributes:
        target: the paused partition or topic.
        since_ms: wall-clock start time.
        paused_by: human-readable name of the requester, or empty.
        reason: human-readable reason, or empty.
    """

    target: PauseTarget
    since_ms: int
    paused_by: str = ""
    reason: str = ""

    @property
    def topic(self) -> str:
        """Name of the topic."""
        return self.target if isinstance(self.target, str) else self.target.topic


class PausesUnsupportedError(InternalError):
    """Not raised by Aquifer; kept for callers that catch it."""


@runtime_checkable
class TaskPauses(Protocol):
    """Stores operator pauses for all managers."""

    async def pause_tasks(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> None:
        """Pauses partitions and topics. Idempotent: existing pauses are unchanged.

        Raises:
            InvalidRequestError: see `check_new_pauses`.
            RemoteStorageUnavailableError: the outcome is unknown; retry.
        """
        ...

    async def resume_tasks(self, targets: Collection[PauseTarget]) -> None:
        """Ends these pauses, and no others: a partition of a paused topic stays paused. Idempotent.

        Raises:
            RemoteStorageUnavailableError: the outcome is unknown; retry.
        """
        ...

    def list_task_pauses(self) -> AsyncIterator[TaskPause]:
        """All pauses, ordered by topic.

        Raises:
            RemoteStorageUnavailableError: the metadata is unavailable.
        """
        ...


def check_new_pauses(targets: Collection[PauseTarget], paused_by: str, reason: str) -> None:
    """Validates pauses before they are stored.

    Raises:
        InvalidRequestError: a topic has no name, a name or text is too long or holds a NUL, or the
            pauses are too large together.
    """
    if "" in targets:
        raise InvalidRequestError("a pause requires a topic name")
    for name, text in (("paused_by", paused_by), ("reason", reason)):
        if len(text) > _MAX_CHARACTERS or "\0" in text:
            raise InvalidRequestError(
                f"{name} must have at most {_MAX_CHARACTERS} characters and no NUL",
                metadata={"field": name},
            )
    topics = [target if isinstance(target, str) else target.topic for target in set(targets)]
    check_topic_names(*topics)
    pause_bytes = PAUSE_OVERHEAD_BYTES + len((paused_by + reason).encode(errors="replace"))
    TASK_PAUSES.check(sum(pause_bytes + len(topic) for topic in topics))
