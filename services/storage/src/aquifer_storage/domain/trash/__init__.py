"""The trash, which keeps deleted segments for a grace period."""
