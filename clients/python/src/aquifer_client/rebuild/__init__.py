"""Decides which stored segments make a partition's log, for a rebuild and for a restore from the trash."""
