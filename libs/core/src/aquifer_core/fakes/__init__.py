"""In-memory plugins that pass the same contract tests as the real ones."""
