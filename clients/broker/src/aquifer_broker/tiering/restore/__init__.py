"""Restoring lost local logs from remote storage."""
