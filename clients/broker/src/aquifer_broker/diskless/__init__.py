"""Diskless topics: WAL uploads, commits, reads and the release of WAL files."""
