"""Writing segments to the object store."""
