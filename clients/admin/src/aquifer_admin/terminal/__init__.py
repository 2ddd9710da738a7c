"""What commands share: option parsing, tables, progress bars and exit codes."""
