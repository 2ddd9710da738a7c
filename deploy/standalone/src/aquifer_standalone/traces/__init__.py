"""Storage and queries of the embedded trace collector."""
