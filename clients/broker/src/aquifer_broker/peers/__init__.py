"""Requests between brokers: identity, client and request kinds beyond the Kafka protocol."""
