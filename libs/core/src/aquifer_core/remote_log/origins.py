"""Which storage plugin wrote a segment.

Kafka's metadata does not say, so the reason of the update that finished it does.
"""

from typing import Final

ANOTHER_PLUGIN: Final = "copied by another plugin"
"""Marks a segment of which Aquifer has no objects. The Kafka plugin writes the same text."""
IMPORTED: Final = "imported from the metadata topic, and found in the store"
IMPORTED_UNCHECKED: Final = "imported from the metadata topic"
"""Marks a segment that either plugin may have written."""
