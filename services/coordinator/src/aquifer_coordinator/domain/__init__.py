"""Sequencing, and the life of a shard."""
