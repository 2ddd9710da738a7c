"""Broker configuration (`server.properties`), using Kafka's key names where they exist."""
