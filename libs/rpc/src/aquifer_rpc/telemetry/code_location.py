"""Finds the Aquifer source location in an exception's traceback."""

import traceback

_OURS = "aquifer_"
_DISPATCH_MODULE = "aquifer_rpc.server.methods"


def innermost_frame(error: BaseException) -> str:
    """`module:function` of the innermost frame in Aquifer's code, else of the innermost frame of all."""
    location = "the handler"
    ours = ""
    for frame, _line in traceback.walk_tb(error.__traceback__):
        name = str(frame.f_globals.get("__name__", ""))
        location = f"{name}:{frame.f_code.co_qualname}"
        if name.startswith(_OURS) and name != _DISPATCH_MODULE:
            ours = location
    return ours or location
