"""Stores the conversions of topics to coordinated ones."""
