"""Internals of `TopicBasedRemoteLogMetadataManager`."""
