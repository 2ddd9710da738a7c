"""Import from and export to Kafka's `__remote_log_metadata` topic."""
