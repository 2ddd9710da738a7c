"""State of idempotent and transactional producers."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__, {"entry": "aquifer_core.producers.entry", "state": "aquifer_core.producers.state"}
)
