"""The APIs that administer topics, configs, leadership, log directories and users."""
