"""Remembers whether a command has asked for a change, so that an outage is not reported as if nothing had happened."""

from typing import Any, Final

from aquifer.manager.v1.remote_log_manager_service_pb2 import TASK_TYPE_SCRUB, RunTaskRequest
from aquifer_core.errors import AquiferError, DeadlineExceededError, UnavailableError
from aquifer_rpc.auth.rules import DENIED, RULES

_ONLY_READ: Final = ("Get", "List", "Await", "Check", "Warm", "SealSecret", "OpenSecret")
"""Every call that changes something is audited. So are these, which do not."""
_CAVEAT: Final = "the command may have made some or all of its changes, so check before you go on"


class SentChanges:
    """Is shared by the connections of one command."""

    def __init__(self) -> None:
        self._is_any_sent = False

    def note(self, method: str, request: Any) -> None:
        """Notes a call that may have reached its service."""
        is_read = method.rpartition("/")[2].startswith(_ONLY_READ) or _only_looks(request)
        self._is_any_sent |= RULES.get(method, DENIED).audited and not is_read

    def caveat(self, error: AquiferError) -> str | None:
        """Returns the clause that an error needs. A refusal needs none, because it says what was not done."""
        is_outage = isinstance(error, UnavailableError | DeadlineExceededError)
        return _CAVEAT if self._is_any_sent and is_outage else None


def _only_looks(request: Any) -> bool:
    if isinstance(request, RunTaskRequest) and request.type == TASK_TYPE_SCRUB and not request.heal:
        return True
    return any(getattr(request, field, False) for field in ("dry_run", "validate_only"))
