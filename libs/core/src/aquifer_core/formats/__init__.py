"""Kafka's on-disk formats as pure functions over buffers."""
