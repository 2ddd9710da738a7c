"""Placeholder batches in a log, and their materialisation from WAL files."""

from aquifer_core._moved import keep_importable

keep_importable(__name__, {"placeholder": "aquifer_core.journal.placeholder"})
