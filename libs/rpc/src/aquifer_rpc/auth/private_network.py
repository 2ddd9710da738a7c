"""The rule for every port: beyond loopback it needs TLS and authenticated callers, or the statement
that the network is private.
"""

import os
from typing import Final

from aquifer_core.config.definitions import refusal
from aquifer_core.properties import refused

PRIVATE_NETWORK: Final = "AQUIFER_PRIVATE_NETWORK"
"""The operator's statement that every host that can reach the process is trusted. It is the same
variable for every program.
"""


def require_private_network(key: str, problem: str, remedy: str) -> None:
    """Refuses a setting that is safe only on a private network, unless the network is private.

    The operator states that it is private by setting `AQUIFER_PRIVATE_NETWORK=true`.

    Args:
        key: The setting.
        problem: A clause that names the setting and what it exposes.
        remedy: How to secure it instead.

    Raises:
        InvalidConfigurationError: The statement is missing, or is neither true nor false.
    """
    given = os.environ.get(PRIVATE_NETWORK, "")
    stated = given.strip().lower()
    if stated not in ("", "true", "false"):
        raise refusal(PRIVATE_NETWORK, given, "must be true or false")
    if stated != "true":
        raise refused(
            key,
            f"{problem}; {remedy}, or set the environment variable {PRIVATE_NETWORK}=true"
            " if you trust every host on the network",
        )
