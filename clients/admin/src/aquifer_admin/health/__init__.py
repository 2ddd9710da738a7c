"""Observes a cluster and turns what is wrong into findings, for `aquifer status` and the console."""
