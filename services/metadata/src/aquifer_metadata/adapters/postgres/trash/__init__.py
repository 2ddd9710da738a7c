"""The trash: deleted topics that can be restored, and the fate of deleted segments."""
