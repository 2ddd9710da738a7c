"""Configuration shared by brokers and services: key definitions, topic configs, text files."""
