"""The on-disk chunk cache."""
