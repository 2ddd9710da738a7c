"""Limits on what callers may send and store, one module per subject. `docs/limits.md` lists them all."""
