"""Limits on what callers may send and store, one module per subject. `docs/reference/limits.md` lists them all."""
