"""Brokers, topics, partitions, groups and producer ids."""
