"""State of the WAL files of diskless topics."""
