"""PostgreSQL and the object stores, as supervised processes."""
