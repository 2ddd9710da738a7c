"""Limits on memory, requests and bandwidth."""
