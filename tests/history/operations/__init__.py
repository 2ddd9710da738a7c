"""Random runs in which an operator's actions meet faults.

Their rule: whenever `aquifer status` exits with 0, and `aquifer scrub` after the loss of an object, a new broker serves every
acknowledged, unexpired record with the right outcome. When one fails, the printed remedy works.

A new operation is a function in `actions` or `disasters`, and a row in `schedule`.
"""
