"""Bugs that are planted in the product, in memory, to show that the simulation reports them."""
