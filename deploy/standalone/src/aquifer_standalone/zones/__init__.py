"""Availability zones on one machine, with metered traffic between them."""
