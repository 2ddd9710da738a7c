"""Asks whether the store keeps what Aquifer deletes."""

from typing import Final

from aquifer_core.errors import AquiferError

from aquifer_admin.services.connection import Session

# Soft delete needs no answer: the S3 API never shows it, and a store that has it hides its locks as well.
_NEEDED: Final = ("versioning", "object-lock", "replication")
_UNKNOWN: Final = (
    "Whether the store keeps deleted objects is unknown ({}); see `aquifer store check`."
)


async def kept_by_store(session: Session) -> str | None:
    """Returns a warning if the object store keeps, or may keep, objects that Aquifer deletes.

    Returns None if the store is known to keep nothing. Each check covers one setting of the store,
    such as versioning. Its field `keeping` describes how the setting keeps deleted objects. The
    field is empty if the setting keeps none, and is unset if the check could not tell.
    """
    try:
        results = await session.storage.check_store(names=(*_NEEDED, "soft-delete"))
    except AquiferError as error:
        return _UNKNOWN.format(error.message)
    if found := [result.keeping for result in results if result.keeping]:
        return (
            f"The store still has the data: {', and '.join(found)}. Aquifer cannot erase such versions or copies;"
            " remove them with the store's own tools, once no lock prevents that."
        )
    by_name = {result.name: result for result in results}
    for name in _NEEDED:
        # If the store cannot be reached, only the first check has run, and its message says why.
        check = by_name.get(name, results[0])
        if not check.HasField("keeping"):
            return _UNKNOWN.format(check.message)
    return None
