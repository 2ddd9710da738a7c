"""Gives a new broker work only once the cluster's clients can use it."""
