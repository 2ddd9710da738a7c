"""Rebuilds the journal of coordinated topics from the bucket (rule J7 in
docs/internals/coordinator.md).

The journal is the batch coordinator's ordered list of decisions. A *round* is the entries of one
database commit, and the *mirror* is the bucket's copy of the rounds. An *owner* is a coordinator
that held the lease, and a *term* numbers the owners. The *floor* is the newest WAL epoch whose
files can get no more commits. Each rebuild starts a *generation*, to which former owners cannot
add.
"""
