"""The rules by which a link copies topics and batches."""
