"""Looks up topics, partitions and their state in the managers."""
