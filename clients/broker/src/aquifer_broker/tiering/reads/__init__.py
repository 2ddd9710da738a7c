"""Remote reads and their admission."""
