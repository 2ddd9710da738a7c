"""Families of runs whose steps need more than a pair to show their effect."""
