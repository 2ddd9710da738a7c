"""The indexes of a segment, local and remote."""
