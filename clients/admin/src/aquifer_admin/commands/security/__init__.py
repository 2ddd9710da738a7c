"""The commands for users and their permissions."""
