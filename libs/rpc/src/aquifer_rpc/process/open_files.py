"""The limit of open files, from which the limits on connections are derived."""

import resource

from aquifer_core.config.definitions import INT_MAX


def open_files_limit() -> int:
    """The number of descriptors that this process may have open now; `prlimit` can change it."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return INT_MAX if soft == resource.RLIM_INFINITY else min(soft, INT_MAX)
