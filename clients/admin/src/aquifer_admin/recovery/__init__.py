"""Restoring the cluster from its manifest, and resuming expiration afterwards."""
