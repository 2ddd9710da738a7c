"""The broker's client of the manager service."""
