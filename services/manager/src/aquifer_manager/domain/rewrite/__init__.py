"""Merges and compacts the remote segments of diskless topics; see docs/internals/rewriting.md."""
