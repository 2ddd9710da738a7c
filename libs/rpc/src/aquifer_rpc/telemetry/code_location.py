"""Finds the Aquifer source location in an exception's traceback."""

import traceback

_OURS = "aquifer_"
_DISPATCH_MODULE = "aquifer_rpc.server.methods"


def innermost_frame(error: BaseException) -> str:
    """Returns `module:function` for the traceback's innermost frame in Aquifer's code.

    The module that dispatches RPCs does not count. Without such a frame, it returns the innermost
    frame of all.
    """
    location = "the handler"
    aquifer_location = ""
    for frame, _line in traceback.walk_tb(error.__traceback__):
        name = str(frame.f_globals.get("__name__", ""))
        location = f"{name}:{frame.f_code.co_qualname}"
        if name.startswith(_OURS) and name != _DISPATCH_MODULE:
            aquifer_location = location
    return aquifer_location or location
