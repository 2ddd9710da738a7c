"""Schedules: runs that are written out step by step, for orders of events that chance would miss."""
