"""Who needs whom, which packets a cut drops, and whether it leaves a working path.

Nothing here looks at the product.
"""

import itertools
from typing import NamedTuple

CLIENT, OPERATOR, DATABASE, STORE = OUTSIDE = ("client", "operator", "postgresql", "store")
"""The hosts that are in no zone."""
NEEDS = {
    "metadata": (DATABASE,),
    "storage": (STORE,),
    "manager": ("metadata", "storage"),
    "coordinator": ("metadata", "storage"),
}
"""A replica works if it reaches a working one of each of these roles."""
CALLS = (
    *(("broker", each) for each in ("broker", *NEEDS)),
    *((role, each) for role, needs in NEEDS.items() for each in needs),
    ("storage", "metadata"),
)
"""The pairs of roles that talk to each other. The cut `strangers` separates all other pairs at once."""
OTHER_CUTS = (
    *(f"host.{role}" for role in ("broker", *NEEDS)),
    "zone.without-clients",
    "zone.with-clients",
    "strangers",
)
_MIN_IN_SYNC = 2


def role_of(name):
    return name.partition("-")[0].replace("stateless", "broker")


def zone_of(name):
    return None if name in OUTSIDE else f"zone-{name[-1]}"


def cuts_between(roles):
    """Returns the names of the cuts between a caller's and a callee's role, by their direction.

    `A.to.B` drops the packets from A to B, `A.from.B` those from B to A, and `A.and.B` both. A role
    stands for one replica, and `all-ROLE` for every one.
    """
    caller, callee = roles
    sides = [(caller, callee)]
    sides += [(caller, f"all-{callee}")] if callee not in OUTSIDE else []
    sides += [(f"all-{caller}", callee)] if callee not in (*OUTSIDE, caller) else []
    ways = (f".{each}." for each in ("to", "from", "and"))
    return {way.join(roles): [way.join(each) for each in sides] for way in ways}


class Cut(NamedTuple):
    """A cut between named hosts.

    Attributes:
        dropped: The pairs of hosts from the first of which no packet reaches the second.
        suspects: The hosts that an operator has to look at.
    """

    name: str
    hosts: tuple[str, ...]
    dropped: frozenset[tuple[str, str]]
    suspects: tuple[str, ...]

    def connects(self, one, other):
        return self.dropped.isdisjoint([(one, other), (other, one)])

    def reaches(self, name, roles):
        """Whether a host is connected to a working replica of each role."""
        return all(
            any(
                self.connects(name, each) and self.reaches(each, NEEDS.get(role, ()))
                for each in self.hosts
                if role_of(each) == role
            )
            for role in roles
        )

    def brokers(self, needs=(), *, on_disks=False):
        """Returns the brokers that reach the clients, the metadata service and some other roles."""
        kinds = "broker" if on_disks else ("broker", "stateless")
        brokers = (each for each in self.hosts if each.startswith(kinds))
        return [each for each in brokers if self.reaches(each, (CLIENT, "metadata", *needs))]

    def leaves_path(self, needs, *, is_replicated):
        """Whether any broker could do some work, whichever has it now. A leader also needs enough replicas."""
        replicas = self.brokers(on_disks=True)
        return any(
            not is_replicated or sum(self.connects(broker, e) for e in replicas) >= _MIN_IN_SYNC
            for broker in self.brokers(needs, on_disks=is_replicated)
        )


def make_cut(name, processes, choose):
    """Returns a cut by its name. `choose` picks one of some hosts, and is told the hosts on the other side."""
    hosts = (*processes, *OUTSIDE)

    def side(word, others=()):
        role = word.removeprefix("all-")
        fitting = [e for e in hosts if role in (e, role_of(e)) and e not in others]
        assert fitting, f"there is no {role}"
        return fitting if word != role else [choose(fitting, others)]

    way = "and"
    match name.split("."):
        case ["strangers"]:
            pairs = itertools.permutations((*processes, DATABASE, STORE), 2)
            talking = [set(each) for each in CALLS]
            dropped = (each for each in pairs if set(map(role_of, each)) not in talking)
            return Cut(name, hosts, frozenset(dropped), ())
        case ["host", role]:
            near = suspects = side(role)
            far = [each for each in hosts if each not in near]
        case ["zone", "with-clients" | "without-clients" as clients]:
            zone = zone_of(*side("coordinator"))
            near = suspects = [each for each in hosts if zone_of(each) == zone]
            kept = [*near, CLIENT] if clients == "with-clients" else near
            far = [each for each in hosts if each not in kept]
        case [caller, "to" | "from" | "and" as way, callee]:
            near = side(caller)
            far = side(callee, near)
            suspects = [each[0] for each in (near, far) if len(each) == 1]
        case _:
            raise AssertionError(f"there is no cut {name}")
    outward = itertools.product(near, far) if way != "from" else ()
    inward = itertools.product(far, near) if way != "to" else ()
    return Cut(name, hosts, frozenset((*outward, *inward)), tuple(suspects))
