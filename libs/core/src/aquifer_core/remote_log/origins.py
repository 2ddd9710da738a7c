"""Which storage plugin wrote a segment. Kafka's metadata does not say, so the reason of the update that finished it does."""

from typing import Final

ANOTHER_PLUGIN: Final = "copied by another plugin"
"""Aquifer has no objects of it. The Kafka plugin writes the same text."""
IMPORTED: Final = "imported from the metadata topic, and found in the store"
IMPORTED_UNCHECKED: Final = "imported from the metadata topic"
"""Either plugin may have written it."""
