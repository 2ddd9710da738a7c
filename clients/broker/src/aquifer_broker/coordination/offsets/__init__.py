"""Committed offsets: fenced and ordered writes, and expiry."""
