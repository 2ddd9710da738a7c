"""The manager's adapters for brokers, files and telemetry."""
