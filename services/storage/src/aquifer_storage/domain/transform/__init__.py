"""Compression and encryption."""
