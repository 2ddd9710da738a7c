"""Concurrency primitives of the storage service."""
