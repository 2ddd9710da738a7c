"""The journal of the batch coordinators."""
