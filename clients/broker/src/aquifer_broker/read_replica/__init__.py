"""Serves the tiered topics of another cluster, read-only."""
