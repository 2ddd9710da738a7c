"""Reads the records of diskless topics: from a cache of WAL bytes, or else from the store."""
