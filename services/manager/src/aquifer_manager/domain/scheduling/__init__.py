"""Task scheduling and pauses."""
