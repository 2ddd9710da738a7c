"""What a RemoteLogMetadataManager offers beyond the methods of KIP-405.

Runs, listings from an offset, bulk deletion and log starts are methods of the interface, with default
implementations. This package has their values.

Three capabilities cannot be derived from the KIP's methods, and are protocols that a plugin may implement:
`PartitionSummaries`, `SegmentReplacement` and `TaskPauses`. The manager checks for them once, when it starts.
"""
