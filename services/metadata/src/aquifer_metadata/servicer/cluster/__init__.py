"""ClusterMetadataService and the conversion of its messages."""
