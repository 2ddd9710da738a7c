"""Clients of the batch coordinators, their journal and its mirror."""
