"""Queries of the trace collector that `aquifer-standalone` embeds."""
