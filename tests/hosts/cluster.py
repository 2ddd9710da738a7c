"""Aquifer, PostgreSQL and MinIO with one process on each host.

Only addresses, zones and TLS differ from the default settings.
"""

import asyncio
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import minio
import psycopg
import urllib3
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings, TlsClientSettings
from fixtures.polling import eventually_sync
from fixtures.programs import require_program, skip_as_missing
from fixtures.tls_authority import Authority, TlsFolder

from hosts.network import SUBNET, Network, kind_of, run, zone_of

PORTS = {
    "db": 5432,
    "standby": 5432,
    "store": 9000,
    "metadata": 7200,
    "storage": 7100,
    "manager": 7300,
    "coordinator": 7800,
    "broker": 9092,
}
KINDS = ("metadata", "storage", "manager", "coordinator", "broker")
_UNPRIVILEGED = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups")


@contextmanager
def running_cluster(root, zones="ab", *, kinds=KINDS, delay_s=0.0, **options):
    """Runs a process of each kind in each zone."""
    with Network(root, delay_s=delay_s) as net:
        cluster = Cluster(net, **options)
        net.callback(lambda: cluster.stop(*cluster.processes, how=signal.SIGKILL))
        cluster.start_all([f"{kind}-{zone}" for kind in kinds for zone in zones])
        yield cluster


class Cluster:
    def __init__(self, net, *, has_disks=False, has_tls=False, has_standby=False):
        self.net, self.root, self.processes = net, net.root, {}
        self.status_options = []
        self._has_disks, self._has_standby = has_disks, has_standby
        self._minio, self._secret = require_program("minio"), secrets.token_hex()
        self._postgres = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
        if self._postgres is None:
            skip_as_missing("Debian's PostgreSQL is missing", ".ci/install-programs")
        # PostgreSQL does not run as root, and cannot enter pytest's folders.
        self._databases = Path(net.enter_context(tempfile.TemporaryDirectory()))
        shutil.chown(self._databases, "nobody")
        self._authority = Authority() if has_tls else None
        self._own_tls = self._tls_files("client")
        (self.root / "logs").mkdir()

    @property
    def bootstrap(self):
        return ",".join(f"{host}.test:9092" for host in self.net.of("broker"))

    def start_all(self, hosts):
        for host in hosts:
            self.net.attach(host)
        self.start("db", "store")
        if self._has_standby:
            self.start("standby")
            self.sql("db", "ALTER SYSTEM SET synchronous_standby_names = '*'")
            self.sql("db", "SELECT pg_reload_conf()")
        with urllib3.PoolManager() as pool:
            store = minio.Minio(
                "store.test:9000",
                access_key="aquifer",
                secret_key=self._secret,
                secure=False,
                http_client=pool,
            )
            eventually_sync(lambda: store.make_bucket("aquifer") is None, interval_s=0.5)
        self.start(*hosts)

    def start(self, *hosts, moved=False):
        """Starts the hosts' processes, with `moved` at new addresses, and waits until they listen."""
        for host in hosts:
            if moved or host not in self.net.addresses:
                self.net.attach(host)
            words, variables = getattr(self, f"_{kind_of(host)}", self._service)(host)
            with (self.root / "logs" / f"{host}.log").open("a") as log:
                self.processes[host] = subprocess.Popen(
                    [*self.net.on(host), *words],
                    env=_environment(variables),
                    cwd="/",
                    start_new_session=True,  # Linux divides CPU time among sessions.
                    stdout=log,
                    stderr=log,
                )
        for host in hosts:
            eventually_sync(lambda host=host: self._has_started(host), 180, 0.2)
            assert self.processes[host].poll() is None, self.log(host)[-2000:]

    def stop(self, *hosts, how=signal.SIGTERM):
        for host in hosts:
            process = self.processes.pop(host)
            process.send_signal(signal.SIGQUIT if host in ("db", "standby") else how)
            process.wait(90)

    def vanish(self, *hosts):
        """The hosts lose power: their processes end, and nothing tells their peers."""
        self.net.cut(hosts)
        self.stop(*hosts, how=signal.SIGKILL)
        for host in hosts:
            run(*self.net.on(host), "ip", "link", "set", "eth0", "down")

    def log(self, host):
        return (self.root / "logs" / f"{host}.log").read_text()

    def sql(self, host, statement):
        with psycopg.connect(
            f"postgresql://aquifer@{host}.test/postgres?connect_timeout=10", autocommit=True
        ) as connection:
            result = connection.execute(statement)
            return result.description and result.fetchall()

    def findings(self):
        """The findings of `aquifer status`, without the one about this database's `fsync`."""
        words = [sys.executable, "-m", "aquifer_admin", "status", "--json", *self.status_options]
        variables = {
            f"AQUIFER_ADMIN_{kind.upper()}": _name(kind)
            for kind in ("metadata", "storage", "manager")
            if self.net.of(kind)
        }
        if tls := self._own_tls:
            words += [
                "--tls-ca",
                tls.ca_file,
                "--tls-certificate",
                tls.certificate_file,
                "--tls-key",
                tls.key_file,
            ]
        done = subprocess.run(
            words,
            env=_environment(variables),
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.stdout, done.stderr
        return [
            found
            for found in json.loads(done.stdout)["findings"]
            if found["code"] != "database_not_durable"
        ]

    def shards(self):
        async def describe():
            tls = self._own_tls and TlsClientSettings(ca_file=self._own_tls.ca_file)
            async with connect(_name("metadata"), settings=GrpcClientSettings(tls=tls)) as channel:
                return (await GrpcJournalStore(channel).describe()).shards

        return asyncio.run(describe())

    def owner(self):
        """The host of the coordinator that owns the first shard."""
        address = self.shards()[0].address
        (host,) = (
            host
            for host in self.net.of("coordinator")
            if address == f"{self._advertised(host)}:7800"
        )
        return host

    def _advertised(self, host):
        return f"{host}.test" if self._authority else self.net.addresses[host]

    def _has_started(self, host):
        if self.processes[host].poll() is not None:
            return True
        if host in ("db", "standby"):
            return self.sql(host, "SELECT 1")
        with socket.create_connection((self.net.addresses[host], PORTS[kind_of(host)]), 1):
            return True

    def _tls_files(self, host):
        if not self._authority:
            return None
        name = host if kind_of(host) in ("broker", "coordinator") else kind_of(host)
        pair = self._authority.issue(host=f"{name}.test")
        return TlsFolder(self.root / f"{host}-tls").write(self._authority, pair=pair)

    def _db(self, host):
        data = self._databases / host
        if host == "standby":
            run(
                *_UNPRIVILEGED,
                self._postgres / "pg_basebackup",
                "-RN",
                "-cfast",
                "-hdb.test",
                "-Uaquifer",
                "-D",
                data,
                cwd="/",
            )
        else:
            run(
                *_UNPRIVILEGED,
                self._postgres / "initdb",
                "-N",
                "-EUTF8",
                "--locale=C",
                "-Uaquifer",
                data,
                cwd="/",
            )
            (data / "pg_hba.conf").write_text(f"host all,replication all {SUBNET}.0/24 trust\n")
        return [*_UNPRIVILEGED, self._postgres / "postgres", "-FD", data, "-h*", "-k", ""], {}

    _standby = _db

    def _store(self, host):
        variables = {
            "MINIO_ROOT_USER": "aquifer",
            "MINIO_ROOT_PASSWORD": self._secret,
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
        }
        return [
            self._minio,
            "server",
            "--certs-dir",
            self.root / "certs",
            self.root / host,
        ], variables

    def _service(self, host):
        kind = kind_of(host)
        metadata = {"METADATA__ENDPOINTS": _name("metadata")}
        both = metadata | {"STORAGE__ENDPOINTS": _name("storage")}
        database = (
            "db.test,standby.test/postgres?target_session_attrs=read-write&sslmode=disable"
            if self._has_standby
            else "db.test/postgres?sslmode=disable"
        )
        bucket = {
            "S3__ENDPOINT": "http://store.test:9000",
            "S3__BUCKET": "aquifer",
            "S3__ACCESS_KEY": "aquifer",
            "S3__SECRET_KEY": self._secret,
        }
        settings = {
            "metadata": {"DATABASE__DSN": f"postgresql://aquifer@{database}"},
            "storage": metadata | bucket,
            "manager": both | {"DATA_DIR": self.root / host},
            "coordinator": both | {"ADVERTISED": f"{self._advertised(host)}:7800"},
        }[kind]
        settings |= {"GRPC__LISTEN": f"0.0.0.0:{PORTS[kind]}", "ZONE": zone_of(host)}
        if tls := self._tls_files(host):
            settings |= _tls_settings(kind, tls)
        variables = {f"AQUIFER_{kind.upper()}_{key}": str(value) for key, value in settings.items()}
        return [sys.executable, "-m", f"aquifer_{kind}"], variables

    def _broker(self, host):
        properties = {
            "listeners": "PLAINTEXT://:9092",
            "advertised.listeners": f"PLAINTEXT://{host}.test:9092",
            "broker.rack": zone_of(host),
            "log.dirs": self.root / host,
            "aquifer.metadata.endpoints": _name("metadata"),
            "aquifer.manager.endpoints": _name("manager"),
            "aquifer.broker.log.service.listener": f"{self._advertised(host)}:7400",
            "remote.log.storage.enable": "true",
            "remote.log.storage.manager.class.name": "aquifer_client.GrpcRemoteStorageManager",
            "remote.log.storage.endpoints": _name("storage"),
            "remote.log.metadata.manager.class.name": "aquifer_client.GrpcRemoteLogMetadataManager",
        }
        if self._has_disks:
            properties["node.id"] = self.net.of("broker").index(host)
        else:
            properties["broker.stateless"] = "true"
        if tls := self._tls_files(host):
            properties |= {
                "aquifer.tls.ca.file": tls.ca_file,
                "aquifer.tls.certificate.file": tls.certificate_file,
                "aquifer.tls.key.file": tls.key_file,
            }
        file = self.root / f"{host}.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        return [sys.executable, "-m", "aquifer_broker", file], {}


def _name(kind):
    return f"{kind}.test:{PORTS[kind]}"


def _environment(variables):
    own = {"PATH": os.environ["PATH"], "HOME": str(Path.home())}
    return own | {"AQUIFER_PRIVATE_NETWORK": "true"} | variables


def _tls_settings(kind, tls):
    settings = {
        "GRPC__TLS__CERTIFICATE_FILE": tls.certificate_file,
        "GRPC__TLS__KEY_FILE": tls.key_file,
    }
    if kind in ("storage", "coordinator"):
        settings["METADATA__CLIENT__TLS__CA_FILE"] = tls.ca_file
    if kind == "coordinator":
        settings["STORAGE__CLIENT__TLS__CA_FILE"] = tls.ca_file
    if kind == "manager":
        properties = json.dumps({"tls.ca.file": str(tls.ca_file)})
        settings |= {
            "STORAGE__PROPERTIES": properties,
            "METADATA__PROPERTIES": properties,
            "BROKER_CLIENT__TLS__CA_FILE": tls.ca_file,
            "BROKER_CLIENT__TLS__CERTIFICATE_FILE": tls.certificate_file,
            "BROKER_CLIENT__TLS__KEY_FILE": tls.key_file,
        }
    return settings
