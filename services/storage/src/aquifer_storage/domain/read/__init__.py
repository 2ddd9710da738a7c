"""Reading and caching segments."""
