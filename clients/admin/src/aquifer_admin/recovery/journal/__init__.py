"""Rebuilds the journal of coordinated topics from the bucket (rule J7)."""
