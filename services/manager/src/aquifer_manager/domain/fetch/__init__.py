"""Tiered fetches and searches by timestamp."""
