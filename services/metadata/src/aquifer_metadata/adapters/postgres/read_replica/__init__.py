"""Queries on the databases of a read replica and of its source."""
