"""WAL files of diskless topics."""
