"""Creation and changes of topics."""
