"""Local indexes of remote segments."""
