"""State of idempotent and transactional producers, as a leader or a batch coordinator keeps it."""
