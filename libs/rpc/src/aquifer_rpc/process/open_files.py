"""The limit of open files, from which the limits on connections are derived."""

import resource
from typing import Final

import structlog
from aquifer_core.config.definitions import INT_MAX

logger = structlog.get_logger(__name__)

_OPEN_MAX: Final = 10_240
"""macOS has a soft limit of 256 and no hard one, and may refuse a soft limit above this."""


def open_files_limit() -> int:
    """The number of descriptors that this process may have open now; `prlimit` can change it."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return INT_MAX if soft == resource.RLIM_INFINITY else min(soft, INT_MAX)


def raise_open_files_limit() -> None:
    """Raises the soft limit (often 1,024) to the hard limit, as the JVM does. Idempotent."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _OPEN_MAX if hard == resource.RLIM_INFINITY else hard
    if open_files_limit() >= wanted:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except (OSError, ValueError) as error:
        logger.warning("open_files_limit_not_raised", limit=soft, hard=hard, error=str(error))
