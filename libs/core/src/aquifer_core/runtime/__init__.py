"""Clocks, backoff, rate limits and request batching."""
