"""Loading, recovering and truncating logs."""
