"""Decides which brokers hold, lead and serve each partition."""
