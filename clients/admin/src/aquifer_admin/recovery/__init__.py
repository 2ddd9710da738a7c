"""Rebuilds the metadata from the object store, scrubs topics and restores from the trash. Start with `procedure`."""
