"""Metadata of remote log segments."""
