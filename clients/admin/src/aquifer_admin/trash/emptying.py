"""Erases the trash before its time."""

from typing import Final

from aquifer.storage.v1.remote_storage_service_pb2 import (
    CHECK_OUTCOME_DEGRADED,
    CHECK_OUTCOME_FAILED,
    CheckStoreResponse,
)
from aquifer_core.errors import AquiferError

from aquifer_admin.services.connection import Session

_UNVERIFIED: Final = "not verified"
_KEEPING_SETTINGS: Final = ("versioning", "soft-delete", "object-lock", "replication")


async def kept_by_store(session: Session) -> str | None:
    """Returns a sentence if the store keeps deleted objects, or cannot say."""
    unknown = "Whether the store keeps deleted objects is unknown ({}); see `aquifer store check`."
    try:
        results = await session.storage.check_store(names=_KEEPING_SETTINGS)
    except AquiferError as error:
        return unknown.format(error.message)
    found = [
        result.message.partition("; ")[0]
        for result in results
        if result.name in _KEEPING_SETTINGS
        and result.outcome == CHECK_OUTCOME_DEGRADED
        and not result.message.startswith(_UNVERIFIED)
    ]
    if not found:
        return next((unknown.format(each.message) for each in results if _is_open(each)), None)
    return (
        f"The store still has the data: {', and '.join(found)}. Aquifer cannot erase such versions or copies;"
        " remove them with the store's own tools, once no lock prevents that."
    )


def _is_open(result: CheckStoreResponse) -> bool:
    """Whether a check has no answer. The S3 API never shows soft delete, and a store that has it hides its locks as well."""
    is_unverified = result.message.startswith(_UNVERIFIED) and result.name != "soft-delete"
    return result.outcome == CHECK_OUTCOME_FAILED or is_unverified
