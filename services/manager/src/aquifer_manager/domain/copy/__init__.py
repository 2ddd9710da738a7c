"""Copying local segments to remote storage."""
