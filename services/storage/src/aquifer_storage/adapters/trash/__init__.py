"""Carries out the restores and erasures that the metadata service has recorded."""
