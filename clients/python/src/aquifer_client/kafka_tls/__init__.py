"""Kafka's `ssl.` client properties, for Python's `ssl` module and for librdkafka."""
