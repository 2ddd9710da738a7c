"""Modules that the package offers under the paths that a release gave them.

`keep_importable` would load `aquifer_core` before the command can handle Ctrl-C.
"""
