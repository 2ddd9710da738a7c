"""Uploads of local segments at the manager's request."""
