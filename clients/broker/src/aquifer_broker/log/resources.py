"""Shared dependencies of a log."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from aquifer_core.health.bounds import Declaration
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock

from aquifer_broker.log.append.recent import RecentAppends
from aquifer_broker.log.dirs.guard import StorageGuard
from aquifer_broker.log.retention.file_cleaner import FileCleaner

DeclareStarts = Callable[[Sequence[tuple[TopicIdPartition, int]]], Awaitable[None]]
"""Tells the audit that the records below these offsets are about to be deleted on purpose. It does not fail."""
Declare = Callable[[Sequence[Declaration]], Awaitable[None]]
"""The same for starts that say whether their logs are tiered."""


async def declare_nothing(_: object) -> None:
    """Stands in for both where there is no metadata service to tell."""


def _ignore(_: object) -> None:
    return


@dataclass(frozen=True, slots=True, kw_only=True)
class LogResources:
    """The dependencies that the logs of one log dir share.

    Attributes:
        guard: the log dir's guard.
        cleaner: removes files of deleted segments.
        on_rolled: called in the event loop on every roll; must not block.
        on_grown: called with the size of every append; must not block.
        log_dir_id: directory id of the log dir.
    """

    guard: StorageGuard
    cleaner: FileCleaner
    clock: Clock
    on_rolled: Callable[[TopicIdPartition], None] = _ignore
    on_grown: Callable[[int], None] = _ignore
    declare_starts: DeclareStarts = declare_nothing
    recent: RecentAppends = field(default_factory=RecentAppends)
    log_dir_id: KafkaUuid = KafkaUuid.ZERO
