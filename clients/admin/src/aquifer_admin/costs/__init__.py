"""Where records are stored, and what that costs. Nothing here prints, so the console uses it too."""
