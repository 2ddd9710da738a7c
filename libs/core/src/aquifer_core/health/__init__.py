"""What can be wrong with a cluster, and the audit of offsets."""
