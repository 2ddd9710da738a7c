"""Fetch and ListOffsets."""
