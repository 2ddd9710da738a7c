"""Expiration of remote segments and deletion of remote partitions."""
