"""Stores links, and what they copy."""
