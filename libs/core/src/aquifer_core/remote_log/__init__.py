"""Rules and values of the remote log: segment life cycle, leader epochs, retention and fetch plans."""
