"""Comparison of metadata with the object store, and repair."""
