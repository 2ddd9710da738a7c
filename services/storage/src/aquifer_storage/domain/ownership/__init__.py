"""Who may change a cluster's objects."""
