"""Rules and values of the remote log: segment life cycle, lineage, retention and fetch plans."""
