"""Placeholder batches in a log, and their materialisation from WAL files."""
