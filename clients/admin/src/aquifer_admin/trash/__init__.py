"""Shows and empties the trash, and works out what a change would put there."""
