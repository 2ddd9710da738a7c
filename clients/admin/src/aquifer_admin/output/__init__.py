"""Values as text and JSON, for the terminal and the console alike."""
