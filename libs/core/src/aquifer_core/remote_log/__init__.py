"""Rules of the remote log: segment life cycle, leader epochs and retention."""
