"""Renews Google's access token in the background.

In a token's last minutes the library renews it before every request, in all threads at once, and
fails the request if that fails. Its own background renewal does the same after one failure.
"""

import threading
import time
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import structlog
from google.auth.credentials import TokenState

logger = structlog.get_logger(__name__)

_RETRY_S: Final = 10.0


class RenewedToken:
    """Stands in for the credentials of an `AuthorizedSession`. Requests wait only if there is no valid token."""

    def __init__(self, credentials: Any) -> None:
        self._credentials = credentials
        self._renewing = threading.Lock()
        self._scheduling = threading.Lock()
        self._next_renewal_s = float("-inf")
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="gcs-token")

    def before_request(
        self, request: Any, method: str, url: str, headers: MutableMapping[str, str]
    ) -> None:
        """Adds the access token to a request's headers, and renews the token when necessary.

        Without a valid token, one thread fetches it while the others wait. A *stale* token, which
        is about to expire, is still used, and is renewed in the background. `request` makes HTTP
        requests, with a timeout.
        """
        if self._credentials.token_state is TokenState.INVALID:
            with self._renewing:
                if self._credentials.token_state is TokenState.INVALID:
                    self._credentials.before_request(request, method, url, headers)
                    return
        self._credentials.apply(headers)
        if self._credentials.token_state is TokenState.STALE:
            with self._scheduling:
                if time.monotonic() >= self._next_renewal_s:
                    self._next_renewal_s = float("inf")  # Until `_renew` has ended.
                    self._thread.submit(self._renew, request)

    def refresh(self, request: Any) -> None:
        """Gets a new token now. The session calls this when the store has rejected one."""
        with self._renewing:
            self._credentials.refresh(request)

    def close(self) -> None:
        """Lets a renewal in progress end by itself."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _renew(self, request: Any) -> None:
        try:
            self.refresh(request)
        except Exception as error:  # the token still works
            logger.warning("credentials_not_refreshed", source="gcs", error=str(error))
        finally:
            self._next_renewal_s = time.monotonic() + _RETRY_S
