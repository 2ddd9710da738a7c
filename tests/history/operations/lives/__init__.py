"""Random runs in which many small topics live through operations of their own, and meet each disaster together.

Their rule: whatever was done to a topic, and whichever printed remedy was followed, a consumer gets every acknowledged record at
its offset and no erased value, unless the record was deleted on purpose or all its copies were destroyed.

A new operation is a function in `steps` or `events`, and a row in `schedule`.
"""
