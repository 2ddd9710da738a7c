"""The databases of a read replica and of its source."""
