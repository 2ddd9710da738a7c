"""Validating, appending, rolling and flushing."""
