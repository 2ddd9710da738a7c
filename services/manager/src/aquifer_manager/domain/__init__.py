"""The manager's logic: copying, retention, fetching and scrubbing."""
