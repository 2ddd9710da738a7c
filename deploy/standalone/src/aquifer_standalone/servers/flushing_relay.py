"""Runs an HTTP server that does not flush its files, behind a relay that makes its writes durable.

The relay holds back the response to each write request until the server's folder is on disk. It is
needed for SeaweedFS, which can be told to flush an object's bytes, but never flushes its index or
the object's name.

Usage: `python -m aquifer_standalone.servers.flushing_relay FOLDER PORT SERVER_PORT COMMAND...`.
"""

import os
import signal
import socket
import stat
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from aquifer_rpc.process.durability import flush_to_disk

from aquifer_standalone.life import launcher_argv
from aquifer_standalone.ports import LOOPBACK

_READS: Final = (b"GET ", b"HEAD ")
_CONTINUE: Final = b"HTTP/1.1 100"
_BUFFER_BYTES: Final = 1 << 20
_CONNECT_TIMEOUT_S: Final = 5.0


class _FileState(NamedTuple):
    inode: int
    size_bytes: int
    modified_ns: int


class Folder:
    """A tree of files that another process writes."""

    def __init__(self, root: Path) -> None:
        self._root = str(root)
        self._lock = threading.Lock()
        # What the last flush saw: file path -> state, and directory path -> entry name -> inode.
        self._files: dict[str, _FileState] = {}
        self._listings: dict[str, dict[str, int]] = {}

    def flush(self) -> None:
        """Flushes the files and directories that have changed since the last call."""
        with self._lock:
            files: dict[str, _FileState] = {}
            listings: dict[str, dict[str, int]] = {}
            _scan(self._root, files, listings)
            changed = [path for path, state in files.items() if self._files.get(path) != state]
            changed += (
                path for path, names in listings.items() if self._listings.get(path) != names
            )
            for path in changed:
                _flush(path)
            self._files, self._listings = files, listings


def _scan(folder: str, files: dict[str, _FileState], listings: dict[str, dict[str, int]]) -> None:
    """Walks a tree, and adds each file's state to `files` and each directory's names and inodes to `listings`."""
    with os.scandir(folder) as scanned:
        entries = list(scanned)
    listings[folder] = {entry.name: entry.inode() for entry in entries}
    for entry in entries:
        with suppress(FileNotFoundError):
            status = entry.stat(follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                _scan(entry.path, files, listings)
            elif stat.S_ISREG(status.st_mode):
                files[entry.path] = _FileState(status.st_ino, status.st_size, status.st_mtime_ns)


def _flush(path: str) -> None:
    """Flushes a file or directory to disk, unless it has been removed."""
    # A missing file is harmless: the server removes one only after flushing the file that replaces it.
    with suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            flush_to_disk(descriptor)
        finally:
            os.close(descriptor)


class _Connection:
    """The relay of one client's connection.

    The client sends its next request only after the previous response, so no HTTP parser is needed.
    The client's first bytes after a response begin a new request, and the server's first bytes
    after a request begin its response.
    """

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._is_between_requests = True
        self._is_write = False

    def relay(self, client: socket.socket, server_port: int) -> None:
        """Connects to the server, and copies bytes in both directions until the connection ends."""
        with (
            client,
            suppress(OSError),
            socket.create_connection((LOOPBACK, server_port), _CONNECT_TIMEOUT_S) as server,
        ):
            server.settimeout(None)
            requests = threading.Thread(
                target=_copy, args=(client, server, self._see_request), daemon=True
            )
            requests.start()
            _copy(server, client, self._see_response)
            # The responses have ended. Wake the thread that is waiting for the client's requests.
            with suppress(OSError):
                client.shutdown(socket.SHUT_RD)
            requests.join()

    def _see_request(self, start: bytes) -> None:
        if self._is_between_requests:
            self._is_between_requests, self._is_write = False, not start.startswith(_READS)

    def _see_response(self, start: bytes) -> None:
        """Flushes the folder if `start` begins the server's response to a write request.

        The caller passes the bytes on to the client only after this returns. The process exits if
        the flush fails.
        """
        # Ignore the later parts of a response, and the interim response "100 Continue".
        if self._is_between_requests or start.startswith(_CONTINUE):
            return
        self._is_between_requests = True
        if self._is_write:
            try:
                self._folder.flush()
            except OSError:
                # After a failed flush, the kernel may have dropped the unwritten data. A retry
                # could then succeed although the data is lost, so the process exits instead.
                traceback.print_exc()
                os._exit(1)


def _copy(source: socket.socket, sink: socket.socket, see: Callable[[bytes], None]) -> None:
    """Copies bytes from `source` to `sink` until the stream ends, and then shuts down the sink's writing side.

    `see` gets the first bytes of each read before they are passed on.
    """
    buffer = memoryview(bytearray(_BUFFER_BYTES))
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while count := source.recv_into(buffer):
            see(bytes(buffer[: min(count, len(_CONTINUE))]))
            sink.sendall(buffer[:count])
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


def serve(listener: socket.socket, server_port: int, folder: Folder) -> None:
    """Relays connections until the listener is shut down."""
    with suppress(OSError):
        while True:
            client, _ = listener.accept()
            relay = _Connection(folder).relay
            threading.Thread(target=relay, args=(client, server_port), daemon=True).start()


def main(arguments: Sequence[str]) -> int:
    """Runs the server's command behind the relay, and returns its exit code. SIGTERM is passed on to it."""
    root, port, server_port, *command = arguments
    listener = socket.create_server((LOOPBACK, int(port)), backlog=socket.SOMAXCONN)
    with listener, subprocess.Popen(launcher_argv(command, None)) as server:
        signal.signal(signal.SIGTERM, lambda *_: server.terminate())

        def relay() -> None:
            serve(listener, int(server_port), Folder(Path(root)))
            server.terminate()

        threading.Thread(target=relay, daemon=True).start()
        return server.wait()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
