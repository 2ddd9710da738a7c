"""Recovery of a lost or outdated database."""
