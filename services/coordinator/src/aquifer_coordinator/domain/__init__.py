"""Assigns offsets to batches, and writes and replays the journal. docs/internals/coordinator.md has
the rules J1 to J7.
"""
