"""Work that grows with the cluster, done in steps and by what has changed: snapshots, deltas, moves of homes and renewals."""
