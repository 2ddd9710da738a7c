"""Writes of committed offsets, fenced and in order."""
