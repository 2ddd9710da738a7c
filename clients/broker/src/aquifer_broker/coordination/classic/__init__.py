"""Groups of the classic protocol, whose leader assigns partitions."""
