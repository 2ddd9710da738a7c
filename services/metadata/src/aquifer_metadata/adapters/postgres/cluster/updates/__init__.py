"""Work that grows with the cluster, done in steps and by what has changed: snapshots, deltas,
changes of brokers, moves of homes and renewals.
"""
