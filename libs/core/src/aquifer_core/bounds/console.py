"""Limits of the web console."""

from typing import Final

from aquifer_core.bounds.bound import Bound

CONSOLE_REQUEST: Final = Bound(
    "Body of a request to the console", 8_192, "bytes", "Send only the token."
)
CONSOLE_CONNECTIONS: Final = Bound("Connections to a console", 512, "connections", "Connect again.")
CONSOLE_LAG_PARTITIONS: Final = Bound(
    "Partitions in which one page measures lag", 10_000, "partitions", "Search for a topic."
)
CONSOLE_TOPIC_GROUPS: Final = Bound(
    "Groups whose offsets a topic's page reads", 1_000, "groups", "Open the list of groups."
)
CONSOLE_SIGN_INS: Final = Bound("Sign-ins of a console", 1_024, "sign-ins", "Sign in again.")
CONSOLE_SIGN_IN_TIME: Final = Bound("Duration of a sign-in", 12, "hours", "Sign in again.")
