"""Upper bounds of numeric command-line options."""

from typing import Final

MAX_INT32: Final = 2**31 - 1
"""Upper bound of partition numbers, partition counts and segment positions."""
MAX_INT64: Final = 2**63 - 1
"""Upper bound of offsets."""
MAX_REPLICAS: Final = 10_000
"""The limit of Kafka's client library."""
MAX_SECONDS: Final = 7 * 86_400
"""Upper bound of a call deadline: one week."""
