"""Task ownership, fan-out and keyed locks for all of Aquifer's programs."""
