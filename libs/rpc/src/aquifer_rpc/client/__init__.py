"""Client calls: endpoints, deadlines and retries."""
