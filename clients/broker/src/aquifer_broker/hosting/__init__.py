"""The partitions that a broker hosts: a class for each kind, and what opens and closes them."""
