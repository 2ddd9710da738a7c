"""The rules of links that need no database."""
