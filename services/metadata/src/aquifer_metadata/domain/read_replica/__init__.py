"""What the metadata services of a read replica and of its source do for it."""
