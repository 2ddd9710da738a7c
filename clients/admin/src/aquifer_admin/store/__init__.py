"""The object store as a whole: its encryption keys, and the cluster that it belongs to."""
