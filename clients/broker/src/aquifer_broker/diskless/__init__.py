"""Diskless topics: WAL uploads, commits, zones and the release of WAL files."""
