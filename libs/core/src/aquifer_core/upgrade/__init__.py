"""What lets processes of two releases serve one cluster."""
