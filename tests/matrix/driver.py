"""A process that runs clients of one library.

A driver gets the bootstrap address as its last argument, and exits when its input ends. Lines have fields between tabs.

    in   producer | transactional | consumer | processor | admin, NAME, TOPIC, CLIENT_ID, RACK
    in   send, NAME, PARTITION, VALUE
    out  acked | read | error, NAME, VALUE, TEXT

A processor or an administration client gets one command at a time. It announces each call of its library, with the
time-out in seconds if the call has one, and answers with `done` or `error`. Lists look like `0:a,3:b`, by partition.

    in   commit | abort, NAME, VALUES, OFFSETS
    in   list, NAME, GROUP
    out  calling, NAME, CALL, TIME_OUT
    out  done, NAME, OFFSETS, (empty)

An error is what the library hands to the application, not what it logs. Drivers keep the default settings, except that
producers choose partitions and ask for acknowledgements, new groups start at the earliest offset, and calls get 20 s.
"""

import asyncio
import os
import subprocess
from contextlib import suppress

from aquifer_core.concurrency.shielding import shielded


class Driver:
    """It can be started again after a stop, with new clients of the same names."""

    def __init__(self, library, clients, bootstrap, log_file):
        self.clients, self.log_file = clients, log_file
        self._argv, self._environment = (*library.argv, bootstrap), library.environment
        self._process = self._listening = None

    @property
    def exit_code(self):
        return self._process.returncode

    async def start(self):
        with self.log_file.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self._argv,
                env=os.environ | self._environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                # Linux divides CPU time among sessions, and each server has its own.
                start_new_session=True,
            )
        self._listening = asyncio.create_task(self._listen())
        for client in self.clients:
            self.tell(*client.command)

    async def stop(self):
        if self.exit_code is None:
            with suppress(ProcessLookupError):
                self._process.kill()
        await shielded(self._listening)
        self._process.stdin.close()
        await self._process.wait()

    def tell(self, *fields):
        self._process.stdin.write("\t".join(fields).encode() + b"\n")

    async def _listen(self):
        by_name = {each.name: each for each in self.clients}
        async for line in self._process.stdout:
            if line.endswith(b"\n"):
                kind, name, value, text = line.decode().removesuffix("\n").split("\t")
                by_name[name].hear(kind, value, text)
