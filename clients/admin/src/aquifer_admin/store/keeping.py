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

    Each check's `keeping` says how a setting such as versioning keeps them. It is empty if the
    setting does not, and unset if that is unknown. Returns None if the store is known to keep
    nothing.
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
    # A store that cannot be reached gets only the first check.
    required_results = (by_name.get(name, results[0]) for name in _NEEDED)
    return next(
        (
            _UNKNOWN.format(check.message)
            for check in required_results
            if not check.HasField("keeping")
        ),
        None,
    )
