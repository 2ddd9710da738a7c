"""The broker's side of tiered storage, imported only when it is enabled."""
