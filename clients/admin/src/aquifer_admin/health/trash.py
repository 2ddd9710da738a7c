"""What `aquifer status` says about the trash."""

from dataclasses import dataclass

from aquifer_core.errors import AquiferError

from aquifer_admin.output.values import counted
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.trash.contents import grace_text
from aquifer_admin.trash.requests import list_requests


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashSummary:
    """The grace period and the number of deleted topics. `notice` is set if an operator should know of either."""

    grace_ms: int
    deleted_topics: int
    notice: str | None


async def read_trash_summary(metadata: Metadata) -> TrashSummary | None:
    """Returns None if the service cannot say; other checks report why.

    The store's trash is too large to list each time.
    """
    try:
        state = await metadata.describe_trash()
        topics = [each for page in await metadata.list_trashed_topics() for each in page.topics]
        failing = [each for each in await list_requests(metadata) if each.error or each.is_due]
    except AquiferError:
        return None
    notice, count, losing = None, len(topics), [each for each in topics if each.missing_offsets]
    if failing:
        kind = "A restore" if failing[0].HasField("restore") else "An erasure"
        cause = failing[0].error or "no storage service is working on it"
        notice = f"{kind} of the deleted records of {failing[0].topic} has not finished: {cause}."
    elif losing:
        missing = counted(sum(each.missing_offsets for each in losing), "record")
        notice = (
            f"Deleted topics, such as {losing[0].name}, lack {missing}, as after a full disk gave "
            "them up; see `aquifer trash list`."
        )
    elif count:
        notice = f"The trash has {counted(count, 'deleted topic')}; see `aquifer trash list`."
    elif state.grace_ms and state.lacks_storage:
        notice = grace_text(state)
    return TrashSummary(grace_ms=state.grace_ms, deleted_topics=count, notice=notice)
