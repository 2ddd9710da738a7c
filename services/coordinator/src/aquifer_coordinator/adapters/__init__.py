"""What connects shards to the process."""
