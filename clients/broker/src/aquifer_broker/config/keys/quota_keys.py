"""The keys of `server.properties` for client quotas."""

from typing import Final

from aquifer_core.config.kinds import positive_int

QUOTA_DEFINITIONS: Final = tuple(
    positive_int(name, default, doc)
    for name, default, doc in (
        (
            "quota.window.num",
            11,
            "Number of time windows over which a client's rate is averaged for its quotas.",
        ),
        (
            "quota.window.size.seconds",
            1,
            "Length of each time window over which a client's rate is measured for its quotas.",
        ),
    )
)
