"""Sends single Kafka requests, for the `aquifer` command and for links."""
