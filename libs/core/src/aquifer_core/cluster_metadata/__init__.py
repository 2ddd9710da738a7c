"""Values of a cluster that the metadata service stores for brokers and other services."""
