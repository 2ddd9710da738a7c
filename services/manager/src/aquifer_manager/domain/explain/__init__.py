"""Explanations of why a segment is local, retained or unreadable."""
