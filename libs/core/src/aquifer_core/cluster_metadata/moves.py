"""The dynamic broker settings with which the `aquifer` command steers reassignments."""

from typing import Final

DRAINED_CONFIG: Final = "aquifer.broker.drained"
"""Set on one broker, which then gets new replicas only if the others are too few."""
THROTTLE_CONFIG: Final = "aquifer.reassignment.throttled.rate"
"""Bytes per second that a broker sends to, or receives as, replicas that a reassignment is adding."""
