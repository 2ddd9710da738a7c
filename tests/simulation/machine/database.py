"""A real PostgreSQL that tells simulated time, and runs one statement at a time.

A statement runs to its end while the simulation waits. One that waits for a lock is parked, and is
looked at again after each later statement. Its server process is stopped meanwhile, because two
that wait for one row would race for it. Every cluster gets a fresh copy of a server, because
transaction ids reach the product's messages.
"""

import asyncio
import mmap
import os
import select
import shutil
import signal
import socket
import subprocess
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import psycopg
from aquifer_metadata.adapters.postgres.engine import session
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.schema import migrate
from aquifer_standalone.life import launcher_argv
from aquifer_standalone.servers.postgres_programs import wheel_programs
from aquifer_standalone.unprivileged import unprivileged_user
from psycopg import generators, pq, waiting

from simulation.machine.world import Pipe, real_sleep, world

DATABASE_HOST = "10.8.0.1"
_HOST = SimpleNamespace(host=DATABASE_HOST)
_CANCEL_S = 10.0
"""How long psycopg tries to cancel a statement at a silent server."""
_PROGRAMS = wheel_programs()
_LOCK_TIMEOUT_S = 5.0
# Nothing writes in the background, so a copy of the files between two statements is a backup.
_SETTINGS = """
listen_addresses = ''
unix_socket_directories = '.'
autovacuum = off
bgwriter_lru_maxpages = 0
checkpoint_timeout = 1d
dynamic_shared_memory_type = mmap
jit = off
shared_buffers = 32MB
deadlock_timeout = 1h
search_path = 'public, pg_catalog'
"""
# With `pg_catalog` last in the search path, such a function hides the built-in one. The product's SQL stays as it is.
_CLOCK = """
CREATE FUNCTION public.{}() RETURNS timestamptz {} LANGUAGE plpgsql AS
$$ BEGIN RETURN timestamptz 'epoch' + pg_read_file('clock', {}, 16)::bigint * interval '1 microsecond'; END $$
"""
_CLOCKS = (
    ("clock_timestamp", "VOLATILE", 0),
    ("now", "STABLE", 16),
    ("pg_postmaster_start_time", "STABLE", 32),
    ("pg_stat_get_bgwriter_stat_reset_time", "STABLE", 32),
)
_NO_TIMEOUTS = "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0"
_EXISTS = "EXISTS (SELECT FROM pg_stat_get_activity(%s))"

servers = {}
"""By folder."""
_parked = []


class Server:
    """A PostgreSQL server, stopped at first."""

    def __init__(self, folder):
        self.folder = folder
        self.dsn = f"host={folder} user=aquifer dbname=postgres options='{_NO_TIMEOUTS}'"
        self.process = self.observer = self.clock = None
        self.listeners = []
        servers[str(folder)] = self

    def start(self):
        (self.folder / "clock").write_bytes(b"%016d" % int(world.wall_s(DATABASE_HOST) * 1e6) * 3)
        with (self.folder / "clock").open("r+b") as file:
            self.clock = mmap.mmap(file.fileno(), 32)
        self.process = self.run("postgres", "-D", self.folder)
        while pq.PGconn.ping(self.dsn.encode()) != pq.Ping.OK:
            assert self.process.poll() is None, f"see {self.folder}.log"
            real_sleep(0.005)
        self.observer = psycopg.connect(self.dsn, autocommit=True)

    def stop(self):
        if self.process:
            for each in (e.connection for e in _parked if e.connection.observer is self.observer):
                _signal(each, signal.SIGTERM, signal.SIGCONT)
            while self.listeners:  # A session with unread notifications cannot say goodbye.
                self.listeners.pop().pgconn.finish()
            self.observer.close()
            self.process.send_signal(signal.SIGINT)
            self.process.wait()
            self.process = self.observer = None
            _look_at_parked()

    def back_up(self, copy):
        shutil.rmtree(copy, ignore_errors=True)
        subprocess.run(["cp", "-a", self.folder, copy], check=True)
        (copy / "postmaster.pid").unlink()
        for lock in copy.glob(".s.PGSQL.*"):
            lock.unlink()

    def restore(self, copy):
        """Starts it on a backup, or on the template's empty tables."""
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
        subprocess.run(["cp", "-a", copy, self.folder], check=True)
        self.start()

    def run(self, program, *arguments):
        user = unprivileged_user(self.folder, [_PROGRAMS / program])
        if user:
            os.chown(self.folder, user.uid, user.gid)
        argv = launcher_argv([str(each) for each in (_PROGRAMS / program, *arguments)], user)
        with open(f"{self.folder}.log", "a") as log:
            return subprocess.Popen(argv, cwd="/", stdout=log, stderr=log)


def make_template(folder):
    """Creates a server's files with the product's schema. Call it before any run."""
    folder.mkdir(mode=0o700)
    server = Server(folder)
    options = ("-A", "trust", "-U", "aquifer", "-E", "UTF8", "--locale=C", "--wal-segsize=1")
    assert not server.run("initdb", *options, "--no-sync", folder).wait(), f"see {folder}.log"
    with (folder / "postgresql.conf").open("a") as settings:
        settings.write(_SETTINGS)
    server.start()
    for clock in _CLOCKS:
        server.observer.execute(_CLOCK.format(*clock))
    asyncio.run(migrate(DatabaseOptions(dsn=server.dsn)))
    server.stop()
    for unused in ("1", "4"):
        shutil.rmtree(folder / "base" / unused)


class _Statement:
    """One of psycopg's generators, which yield whenever they would block."""

    def __init__(self, connection, steps):
        self.connection, self.steps = connection, steps
        self.wanted = self.result = self.error = self.waiter = None
        self.was_sent = False

    def advance(self):
        """Runs it until it ends (True) or waits for a lock (False)."""
        if self.wanted:
            _signal(self.connection, signal.SIGCONT)
        try:
            wanted = self.wanted or next(self.steps)
            self.was_sent = True
            while True:
                poll, is_writing = select.poll(), wanted & waiting.WAIT_W
                poll.register(
                    self.connection.pgconn.socket, select.POLLOUT if is_writing else select.POLLIN
                )
                if poll.poll(2):
                    wanted = self.steps.send(waiting.READY_W if is_writing else waiting.READY_R)
                elif self.is_blocked():
                    self.wanted = wanted
                    _signal(self.connection, signal.SIGSTOP)
                    return False
        except StopIteration as end:
            self.result = end.value
        except psycopg.Error as error:
            self.error = error
        return True

    def is_blocked(self):
        return _ask("cardinality(pg_blocking_pids(%s)) > 0", self.connection)

    async def park(self):
        world.record(f"lock wait {world.running.name}")
        self.waiter = asyncio.get_running_loop().create_future()
        _parked.append(self)
        try:
            await asyncio.wait([self.waiter], timeout=_LOCK_TIMEOUT_S)
        finally:
            if self in _parked:  # The lock timeout has passed, or the task was cancelled.
                _parked.remove(self)
                _signal(self.connection, signal.SIGINT)
                while not self.advance():
                    pass
                _look_at_parked()


def _ask(expression, connection):
    """Evaluates an expression about a session. A server that has stopped since knows nothing of it."""
    if connection.observer.closed:
        return False
    return connection.observer.execute(f"SELECT {expression}", [connection.pid]).fetchone()[0]


def _signal(connection, *numbers):
    for number in numbers if _ask(_EXISTS, connection) else ():
        with suppress(ProcessLookupError):
            os.kill(connection.pid, number)


def _look_at_parked():
    while free := next((each for each in _parked if not each.is_blocked()), None):
        if free.advance():
            _parked.remove(free)
            free.waiter.set_result(None)


class _Path:
    """The network between a process and its session.

    In a cut, each end keeps to the time-outs that the product has asked for.
    """

    def __init__(self, connection):
        self.process, self._connection = world.running, connection
        self.outward = world.connections[self] = self.process.host, DATABASE_HOST
        self.settings, self._kept_socket = {}, None

    def fall_silent(self):
        if timeout_ms := self.settings.get("tcp_user_timeout"):
            end = partial(_end_session, self._connection)
            world.unless_healed(timeout_ms / 1000, end, world.main)

    async def cross(self, hosts):
        """Waits until a packet passes, or raises the error of a broken connection."""
        parameters = self._connection.info.get_parameters()
        try:
            is_open = await self._opens(hosts, int(parameters["tcp_user_timeout"]) / 1000)
        except asyncio.CancelledError:
            try:
                await self._opens(hosts, _CANCEL_S)
            finally:
                self.close()
            raise
        if not is_open:
            self.close()
            raise psycopg.OperationalError("could not receive data from server: timed out")

    async def _opens(self, hosts, patience_s):
        deadline_s = world.now_s + patience_s
        while hosts in world.cuts:
            await asyncio.sleep(0.1)
            if world.now_s > deadline_s or self._connection.closed:
                return False
        return True

    def close(self):
        """Closes the client's end. The session keeps its locks until the server learns of that."""
        connection = self._connection
        world.connections.pop(self, None)
        if connection.closed:
            return
        if self.outward in world.cuts:
            self._kept_socket = socket.socket(fileno=os.dup(connection.pgconn.socket))
            with socket.socket(socket.AF_UNIX) as nowhere:
                os.dup2(nowhere.fileno(), connection.pgconn.socket)
            connection.pgconn.finish()
            world.held.append(self)
        else:
            _end_session(connection, connection.pgconn.finish)

    def resume(self, _delay_s):
        _end_session(self._connection, self._kept_socket.close)


def _needs_server(connection, steps):
    """Whether a generator sends something. Those of a pipeline count as one, because it cannot be interrupted."""
    if connection.closed or connection.pgconn.pipeline_status:
        return False
    name = getattr(steps, "__name__", "")
    is_idle = connection.pgconn.transaction_status == pq.TransactionStatus.IDLE
    return not (name.startswith("_set_") or (is_idle and name in ("_commit_gen", "_rollback_gen")))


async def _wait(connection, steps, **_):
    path = connection.path
    if path.outward in world.cuts and _needs_server(connection, steps):
        await path.cross(path.outward)
    now_us = int(world.wall_s(DATABASE_HOST) * 1e6)
    if connection.pgconn.transaction_status == pq.TransactionStatus.IDLE:
        connection.began_us = now_us
    connection.clock[:] = b"%016d%016d" % (now_us, connection.began_us)
    statement = _Statement(connection, steps)
    if not statement.advance():
        await statement.park()
    elif _parked:
        _look_at_parked()
    # In a pipeline, statements that were sent may still be running, so nobody else may start one.
    if statement.was_sent and (connection.closed or not connection.pgconn.pipeline_status):
        await asyncio.sleep(world.latency_s())
        if path.outward[::-1] in world.cuts and not connection.closed:
            await path.cross(path.outward[::-1])
    if statement.error:
        raise statement.error
    return statement.result


async def _connect(cls, conninfo, *, timeout):
    began_s = world.now_s
    while world.is_cut(world.running.host, DATABASE_HOST):
        await asyncio.sleep(0.5)
        if world.now_s - began_s >= timeout:
            raise psycopg.errors.ConnectionTimeout("connection timeout expired")
    pgconn = generators.connect_start(conninfo)
    waiting.wait_connect(pgconn, interval=1.0)
    connection = cls(pgconn)
    server = servers[connection.info.host]
    connection.observer, connection.clock = server.observer, server.clock
    connection.pid, connection.began_us = connection.pgconn.backend_pid, 0
    connection.path = _Path(connection)
    world.running.resources[connection] = connection.path.close
    return connection


def _end_session(connection, close_socket=lambda: None):
    """Returns when the server has ended the session, and so has released its locks."""
    _signal(connection, signal.SIGTERM, signal.SIGCONT)
    close_socket()
    while _ask(_EXISTS, connection):
        pass
    _look_at_parked()


async def _notifications(connection):
    """Yields what other replicas send. PostgreSQL would deliver that at a moment of its own choice."""
    connection.inbox = asyncio.Queue()
    servers[connection.info.host].listeners.append(connection)
    while True:
        yield await connection.inbox.get()


def install():
    real_close, real_notify = psycopg.AsyncConnection.close, Database.notify
    real_settings = session._settings

    async def close(connection):
        world.running.resources.pop(connection, None)
        connection.path.close()
        await real_close(connection)

    async def notify(database, channel, payload):
        await real_notify(database, channel, payload)
        for each in servers[database.connector.parameters["host"]].listeners:
            if not each.closed and each.path.process is not world.running:
                pipe = Pipe(_HOST, each.path.process)
                pipe.send(each.inbox.put_nowait, psycopg.Notify(channel, payload, 0))

    async def settings(connection, connector, defaults):
        connection.path.settings = defaults
        return await real_settings(connection, connector, defaults)

    Database.notify, session._settings = notify, settings
    psycopg.AsyncConnection._connect_attempt = classmethod(_connect)
    psycopg.AsyncConnection.close = close
    psycopg.AsyncConnection.wait = _wait
    psycopg.AsyncConnection.notifies = _notifications
