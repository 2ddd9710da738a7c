"""Registered brokers and the state of their partitions."""
