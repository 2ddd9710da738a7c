"""Partition replication: leader and follower state, fetching, the ISR and throttles."""
