"""HTTP/2 flow control for streams of 1 MiB messages."""

from typing import Final

_FRAME_BYTES: Final = 1024 * 1024


def window_options(stream_window_bytes: int) -> list[tuple[str, int]]:
    """Returns the server or channel options that give each stream a fixed flow-control window.

    gRPC's probing of the bandwidth-delay product (BDP) would grow the window to the link's
    capacity. That buffers data outside any memory budget, which is wasted if the reader closes
    early. A fixed window is slightly slower on loopback.
    """
    return [
        ("grpc.http2.lookahead_bytes", stream_window_bytes),
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.max_frame_size", _FRAME_BYTES),
    ]
