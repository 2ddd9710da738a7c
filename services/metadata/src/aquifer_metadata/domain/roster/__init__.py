"""The processes of the cluster: which run, which have died, and who cannot reach whom."""
