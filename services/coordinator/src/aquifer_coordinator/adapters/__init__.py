"""Runs shards in a process: leases, background loops, probes and metrics."""
