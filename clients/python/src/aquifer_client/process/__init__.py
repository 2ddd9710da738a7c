"""What every process of a cluster settles with the metadata service: presence, time and identity."""
