"""Streams the changes of remote segments to their watchers."""
