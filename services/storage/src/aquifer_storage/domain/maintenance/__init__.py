"""Sweeping, verification, key rotation and store checks."""
