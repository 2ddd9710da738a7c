"""Groups whose coordinator assigns partitions through heartbeats (KIP-848, KIP-932)."""
