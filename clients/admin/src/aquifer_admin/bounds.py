"""Upper bounds of numeric command-line options."""

from typing import Final

MAX_INT32: Final = 2**31 - 1
"""Partitions, numbers of them, and positions in segments."""
MAX_INT64: Final = 2**63 - 1
"""Offsets."""
MAX_REPLICAS: Final = 10_000
"""What Kafka's client library takes."""
MAX_SECONDS: Final = 7 * 86_400
"""Upper bound of a call deadline: one week."""
