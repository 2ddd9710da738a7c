"""Connections, transactions, notifications and their telemetry."""
