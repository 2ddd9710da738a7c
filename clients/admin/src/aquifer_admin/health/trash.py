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
    """Summarizes the trash, with a notice about the most pressing thing in it, if any.

    It counts only deleted topics, because the deleted segments in the store are too many to list
    each time. Returns None if the metadata service fails; other checks report why.
    """
    try:
        state = await metadata.describe_trash()
        topics = [each for page in await metadata.list_trashed_topics() for each in page.topics]
        # A request is a restore or an erasure. `is_due` means that no storage service works on it.
        stalled_requests = [
            each for each in await list_requests(metadata) if each.error or each.is_due
        ]
    except AquiferError:
        return None
    count = len(topics)
    incomplete = [each for each in topics if each.missing_offsets]
    notice = None
    if stalled_requests:
        kind = "A restore" if stalled_requests[0].HasField("restore") else "An erasure"
        cause = stalled_requests[0].error or "no storage service is working on it"
        notice = f"{kind} of the deleted records of {stalled_requests[0].topic} has not finished: {cause}."
    elif incomplete:
        missing = counted(sum(each.missing_offsets for each in incomplete), "record")
        notice = (
            f"Deleted topics, such as {incomplete[0].name}, lack {missing}, as after a full disk gave "
            "them up; see `aquifer trash list`."
        )
    elif count:
        notice = f"The trash has {counted(count, 'deleted topic')}; see `aquifer trash list`."
    elif state.grace_ms and state.lacks_storage:
        # A grace period is set, but there is no storage service to keep deleted segments.
        notice = grace_text(state)
    return TrashSummary(grace_ms=state.grace_ms, deleted_topics=count, notice=notice)
