"""Client quotas: the broker's copy of them, and the rates that they limit."""
