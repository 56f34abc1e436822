"""The scenarios, the result of running one, and the targets that Flotilla must meet."""

from dataclasses import dataclass, field

SYSTEMS = {"flotilla": "Flotilla", "rabbitmq": "RabbitMQ", "nats": "NATS"}
# Each fault, with a pattern for its cause in the health finding that names the node.
FAULTS = {
    "kill": "^node_down",
    "silent-death": "^node_down",
    "cut-link": "^link_cut",
    "isolation": "^node_down",
    "blocked-port": "^node_failed.*peer port",
    "wrong-mtu": "^node_failed.*large packets",
    "hung-disk": "^node_failed.*disk",
    "slow-disk": "^node_slow.*disk",
    "starved": "^node_slow.*CPU",
    "lost-rack": "^node_down",
}
HAPROXY = "haproxy"
# These affect all nodes equally, so no node may act on its verdict.
CLUSTER_WIDE = ("packet-loss", "overload")
FAULT_LOGGED = "this node has a fault"
REMEDIES_LOGGED = ("this node is out of service", "transferring leaderships because of a fault")

FAULT_SECONDS = 35
# A client abandons a connection after this many seconds without a sign of life.
CLIENT_TIMEOUT = 10
# After any fault, the AMQP, Redis and NATS clients of the healthy nodes must resume within this many seconds.
HEALTHY_STALL_MAX = 5


@dataclass
class Stall:
    """The longest time for which one client made no progress."""

    protocol: str
    role: str
    node: int
    is_on_faulty_node: bool
    seconds: float
    has_resumed: bool

    def __str__(self) -> str:
        return f"{self.seconds:.1f}" if self.has_resumed else f">{int(self.seconds)}"


@dataclass
class Result:
    system: str
    scenario: str
    version: str
    machine: str
    stalls: list[Stall] = field(default_factory=list)
    # None if the faulty node remained a leader.
    election_seconds: float | None = None
    elections: int = 0
    disconnects: int = 0
    acknowledged: int = 0
    # None if the messages could not be read back.
    lost: int | None = None
    findings: list[str] = field(default_factory=list)
    is_cause_named: bool = False
    logged: dict[str, int] = field(default_factory=dict)
    load_average: float = 0

    def target_seconds(self, stall: Stall) -> float:
        if self.scenario in ("silent-death", "lost-rack") and stall.is_on_faulty_node:
            return 20 + CLIENT_TIMEOUT
        if self.scenario == "silent-death":
            return min((self.election_seconds or 0) + 1.5, HEALTHY_STALL_MAX)
        if self.scenario == "cut-link" and stall.protocol != "Kafka":
            return 3
        if self.scenario in FAULTS and stall.protocol != "Kafka" and not stall.is_on_faulty_node:
            return HEALTHY_STALL_MAX
        return 20

    def missed_targets(self) -> list[str]:
        if self.system != "flotilla":
            return []

        missed = []
        if self.lost is None:
            missed.append("the messages could not be read back")
        elif self.lost:
            missed.append(f"{self.lost} acknowledged messages were lost")
        if self.scenario in CLUSTER_WIDE:
            return missed + [f'a node logged "{line}"' for line in REMEDIES_LOGGED if self.logged[line]]

        for stall in self.stalls:
            target = self.target_seconds(stall)
            if stall.seconds > target or not stall.has_resumed:
                missed.append(f"the {stall.protocol} {stall.role} of node {stall.node} stalled for {stall} s "
                              f"(target: {target:.1f} s)")
        if self.scenario in FAULTS and not self.is_cause_named:
            missed.append("no health finding names the node and the cause")
        return missed
