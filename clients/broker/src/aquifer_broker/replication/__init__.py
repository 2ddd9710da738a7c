"""Replication between brokers: fetching, changes of the ISR, and throttles."""
