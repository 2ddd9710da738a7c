"""Log segments and their files."""
