"""RemoteLogMetadataManager service: segment and cluster metadata in PostgreSQL."""
