"""A deterministic simulation of whole clusters, with their users and operators. See docs/internals/simulation.md."""
