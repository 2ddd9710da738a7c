"""Export of the cluster manifest and recovery of a lost or outdated database."""
