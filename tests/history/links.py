"""TCP proxies in a process of their own.

The test process runs dozens of client threads. On a busy machine its event loop stalls for many
seconds, which would cut every link at once.
"""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path

from fixtures.network import TcpProxy


class Link:
    """Controls one `TcpProxy` of the proxy process."""

    def __init__(self, process, target_port):
        self._process = process
        self._port = self._call("open", target_port)
        self.address = f"127.0.0.1:{self._port}"

    def pause(self):
        self._call("pause", self._port)

    def resume(self):
        self._call("resume", self._port)

    async def refuse(self):
        self._call("refuse", self._port)

    def _call(self, command, port):
        print(command, port, file=self._process.stdin, flush=True)
        return int(self._process.stdout.readline())


@contextmanager
def proxy_process():
    """Yields a function that opens a link to a port. The process exits when its input is closed."""
    with subprocess.Popen(
        [sys.executable, "-m", "history.links"],
        cwd=Path(__file__).parent.parent,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield partial(Link, process)
        finally:
            process.kill()


async def _serve():
    proxies = {}
    async with AsyncExitStack() as running:
        while line := await asyncio.to_thread(sys.stdin.readline):
            command, port = line.split()
            if command == "open":
                proxy = await running.enter_async_context(TcpProxy(int(port)))
                port = str(proxy.port)
                proxies[port] = proxy
            elif command == "refuse":
                await proxies[port].refuse()
            else:
                getattr(proxies[port], command)()
            print(port, flush=True)  # noqa: T201


if __name__ == "__main__":
    asyncio.run(_serve())
