"""The journal of a batch coordinator: its formats, values and ports."""
