"""File names, checkpoints, snapshots and identity files of a log directory."""
