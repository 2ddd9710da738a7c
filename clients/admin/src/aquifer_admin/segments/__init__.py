"""Finds, verifies, rewraps, warms and explains remote segments."""
