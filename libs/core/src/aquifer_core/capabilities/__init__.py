"""Optional capabilities of a RemoteLogMetadataManager."""
