"""Segment manifests, index bundles and custom metadata."""
