"""Runs links. docs/internals/links.md explains how they work."""
