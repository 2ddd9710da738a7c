"""The model that judges a run. It makes no call, and imports nothing else of the simulation.

Read it in this order:

1. `ledger` has what users have written, and what they have seen since.
2. `policy` says what a topic's settings allow.
3. `excuses` has every reason for which a promise does not apply.
4. `rules` compares a reading with the ledger.
5. `statements` holds commands to their words.
6. `readers` has the rules for share groups and read replicas.
"""
