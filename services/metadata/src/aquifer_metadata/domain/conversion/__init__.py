"""Converts classic and leader-based topics to coordinated ones."""
