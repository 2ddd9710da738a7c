"""Log directories: admission, checkpoints, failures and moves."""
