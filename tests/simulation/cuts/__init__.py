"""Silent cuts of the network, and the rule that work goes on wherever a path is left."""
