"""The metadata side of read replicas: what they read from their source, and what they store."""
