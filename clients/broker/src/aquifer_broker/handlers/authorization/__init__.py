"""Checks each request against the ACLs before its handler runs."""
