"""Hosts on a bridge that can drop packets, and their name server. The tests' own process is the host `client`."""

import fcntl
import itertools
import json
import os
import socket
import socketserver
import struct
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest
from fixtures.programs import require_program

ISOLATED = "AQUIFER_TEST_OWN_NETWORK"
SUBNET = "172.30.0"
_TUNSETIFF, _PLAIN_TAP = 0x400454CA, 0x1002


def run(*words, **options):
    done = subprocess.run(
        list(map(str, words)), capture_output=True, text=True, check=False, timeout=120, **options
    )
    assert done.returncode == 0, f"{words}: {done.stderr}"
    return done.stdout


def kind_of(host):
    return host.partition("-")[0]


def zone_of(host):
    return host.partition("-")[2]


class Network(ExitStack):
    """Hosts are named `KIND` or `KIND-ZONE`.

    `HOST.test` has a host's address, and `KIND.test` those of all hosts of the kind.

    Attributes:
        cached_s: How long the name server keeps an answer.
        unlisted: The hosts that have no name at present.
    """

    def __init__(self, root, *, delay_s=0.0):
        super().__init__()
        if ISOLATED not in os.environ or os.getpid() != 1:
            pytest.skip("needs namespaces of its own: run `make test-hosts` as root on Linux")
        self._ip = require_program("ip", installer="apt-get install iproute2")
        self._nft = require_program("nft", installer="apt-get install nftables")
        self.root, self.addresses, self.unlisted, self.cached_s = root, {}, set(), 0
        self._delay_s, self._taps, self._wire = delay_s, [], None
        self._numbers, self._answers = itertools.count(1), {}

    def __enter__(self):
        self._mount("/run", "-t", "tmpfs", "none")
        files = {
            "resolv.conf": f"nameserver {SUBNET}.1",
            "hosts": f"127.0.0.1 localhost {socket.gethostname()}",
        }
        for name, text in files.items():
            (self.root / name).write_text(text + "\n")
            self._mount(f"/etc/{name}", "--bind", self.root / name)
        run(self._ip, "netns", "add", "switch")
        self.callback(run, self._ip, "-all", "netns", "delete")
        run(self._ip, "-n", "switch", "link", "add", "br0", "up", "type", "bridge")
        self._rules(
            "add table bridge net",
            *(
                f"add chain bridge net {name} {{ type filter hook forward priority 0; }}"
                for name in ("faults", "meters")
            ),
        )
        self.attach("client")
        self.callback(run, self._ip, "link", "delete", "eth0")
        server = self.enter_context(socketserver.UDPServer((f"{SUBNET}.1", 53), self._answer))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        self.callback(self._stop_wire)
        return self

    def attach(self, host):
        """Gives a host a new namespace and address."""
        number = next(self._numbers)
        address = self.addresses[host] = f"{SUBNET}.{number}"
        space, inside = ("1", ()) if host == "client" else (address, ("-n", address))
        if inside:
            run(self._ip, "netns", "add", space)
        if self._delay_s:
            self._lay_wire(f"new{number}", f"port{number}")
        else:
            run(self._ip, "link", "add", f"new{number}", "type", "veth", "peer", f"port{number}")
        run(self._ip, "link", "set", f"new{number}", "mtu", 9000, "netns", space)
        run(self._ip, "link", "set", f"port{number}", "mtu", 9000, "netns", "switch")
        run(self._ip, "-n", "switch", "link", "set", f"port{number}", "master", "br0", "up")
        steps = f"link set new{number} name eth0\naddr add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
        run(self._ip, *inside, "-batch", "-", input=steps)

    def on(self, host):
        """The words before a command that runs on a host."""
        return [self._ip, "netns", "exec", self.addresses[host]]

    def of(self, kind):
        return [host for host in self.addresses if kind_of(host) == kind]

    def zone(self, zone):
        return [host for host in self.addresses if zone_of(host) == zone]

    def drop(self, sources, targets, percent=100):
        """Drops TCP in one direction. Names still resolve."""
        some = f"numgen random mod 100 < {percent}" if percent < 100 else ""
        self._rules(f"add rule bridge net faults {self._path(sources, targets)} {some} drop")

    def cut(self, hosts, others=None, percent=100):
        """Drops TCP between these hosts and the others, by default all."""
        others = others or [host for host in self.addresses if host not in hosts]
        self.drop(hosts, others, percent)
        self.drop(others, hosts, percent)

    def forget(self, hosts, *ports):
        """Has a firewall forget the connections from hosts to ports. New ones work."""
        wanted = " or ".join(f"dport = :{port}" for port in ports)
        for host in hosts:
            lines = run(*self.on(host), "ss", "-Htn", "state", "established", wanted).splitlines()
            assert lines, f"{host} has no connection to {ports}"
            own = ", ".join(line.split()[2].rpartition(":")[2] for line in lines)
            self._rules(
                *(
                    f"add rule bridge net faults ip {end}addr {self.addresses[host]} tcp {end}port {{ {own} }} drop"
                    for end in "sd"
                )
            )

    def heal(self):
        self._rules("flush chain bridge net faults")

    def meter(self, hosts, others):
        """Returns a function that tells how many bytes have passed between the two groups since this call."""
        name = f"meter{next(self._numbers)}"
        paths = self._path(hosts, others), self._path(others, hosts)
        self._rules(
            f"add counter bridge net {name}",
            *(f"add rule bridge net meters {path} counter name {name}" for path in paths),
        )
        words = (
            self._ip,
            "netns",
            "exec",
            "switch",
            self._nft,
            "-j",
            "list counter bridge net",
            name,
        )
        return lambda: json.loads(run(*words))["nftables"][-1]["counter"]["bytes"]

    def _path(self, sources, targets):
        near, far = (
            ", ".join(map(self.addresses.__getitem__, side)) for side in (sources, targets)
        )
        return f"ip saddr {{ {near} }} ip daddr {{ {far} }} meta l4proto tcp"

    def _rules(self, *lines):
        run(
            self._ip, "netns", "exec", "switch", self._nft, "-f", "-", input="\n".join(lines) + "\n"
        )

    def _mount(self, place, *source):
        run("mount", *source, place)
        self.callback(run, "umount", "--lazy", place)

    def _lay_wire(self, *ends):
        for name in ends:
            self._taps.append(tap := os.open("/dev/net/tun", os.O_RDWR))
            self.callback(os.close, tap)
            fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _PLAIN_TAP))
        self._stop_wire()
        program = sys.executable, "-IS", Path(__file__).with_name("wire.py")
        words = "nice", "-n", -15, *program, self._delay_s, *self._taps
        self._wire = subprocess.Popen(
            list(map(str, words)), pass_fds=self._taps, start_new_session=True
        )

    def _stop_wire(self):
        if self._wire:
            self._wire.kill()
            self._wire.wait()

    def _answer(self, request, caller, _server):
        query, server = request
        response = dns.message.make_response(dns.message.from_wire(query), recursion_available=True)
        (question,) = response.question
        name = question.name.to_text(omit_final_dot=True).lower().removesuffix(".test")
        looked_up_s, found = self._answers.get(name, (None, ()))
        if looked_up_s is None or time.monotonic() - looked_up_s >= self.cached_s:
            listed = self.addresses.keys() - self.unlisted
            found = [
                self.addresses[host] for host in sorted(listed) if name in (host, kind_of(host))
            ]
            self._answers[name] = time.monotonic(), found
        if not found:
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == dns.rdatatype.A:
            response.answer.append(dns.rrset.from_text_list(question.name, 0, "IN", "A", found))
        server.sendto(response.to_wire(), caller)
