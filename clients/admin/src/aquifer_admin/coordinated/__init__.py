"""What the commands show of diskless topics that a batch coordinator orders."""
