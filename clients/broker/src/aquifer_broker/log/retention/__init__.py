"""Local retention and file deletion."""
