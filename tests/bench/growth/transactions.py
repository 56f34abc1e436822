"""The case of short-lived transactional ids: none is rejected, memory stays bounded, and an idle producer survives.
A client library needs a connection and threads for each id, so the load consists of raw, pipelined requests."""

import math
import re
import socket
import struct
import time
from contextlib import ExitStack, closing

from backups import MEMORY_GROWTH_MAX
from cluster import PATIENCE, Cluster, Cost
from confluent_kafka import Producer
from testbed import get, memory_mib

TOPIC = "checkpoints"
# A connection's requests run one at a time, so only many connections can share an fsync.
CONNECTIONS = 500
# In each round, a connection initializes this many ids, and commits a record with the first.
IDS_PER_ROUND = 10
CLUSTER_IDS_MAX = 8 * 50_000
PRODUCE, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 0, 22, 24, 26
# The version of each API, and the position of the error code from the end of its response.
APIS = {PRODUCE: (3, -22), INIT_PRODUCER_ID: (1, -12), ADD_PARTITIONS_TO_TXN: (1, -2), END_TXN: (1, -2)}
# NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, three errors of a coordinator, NOT_ENOUGH_REPLICAS, CONCURRENT_TRANSACTIONS
RETRIABLE = {6, 7, 14, 15, 16, 19, 51}


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def batch(producer: bytes) -> bytes:
    """A transactional batch with one record. `producer` is the encoded id and epoch."""
    now_ms = int(time.time() * 1000)
    record = b"\x0e\x00\x00\x00\x01\x02x\x00"
    checked = struct.pack(">hiqq", 0x10, 0, now_ms, now_ms) + producer + struct.pack(">ii", 0, 1) + record
    return struct.pack(">q", 0) + sized(struct.pack(">ibI", -1, 2, crc32c(checked)) + checked)


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), PATIENCE)
        self.responses = self.socket.makefile("rb")

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def send(self, api: int, requests: list[bytes]) -> None:
        header = struct.pack(">hhih", api, APIS[api][0], 0, -1)
        self.socket.sendall(b"".join(sized(header + request) for request in requests))

    def read(self) -> bytes:
        [size] = struct.unpack(">i", self.responses.read(4))
        return self.responses.read(size)

    def receive(self, api: int, requests: list[bytes]) -> list[bytes]:
        """Reads the responses to requests that were sent, and retries as a client would."""
        responses = [self.read() for _ in requests]
        deadline = time.monotonic() + PATIENCE
        for place, request in enumerate(requests):
            while code := struct.unpack_from(">h", responses[place], APIS[api][1])[0]:
                if code not in RETRIABLE or time.monotonic() > deadline:
                    raise RuntimeError(f"API {api} failed with error {code}")
                time.sleep(0.002)
                self.send(api, [request])
                responses[place] = self.read()
        return responses


def call(connections: list[Connection], api: int, requests: list[list[bytes]]) -> list[list[bytes]]:
    """Sends each connection its requests before it reads any response."""
    for connection, own in zip(connections, requests):
        connection.send(api, own)
    return [connection.receive(api, own) for connection, own in zip(connections, requests)]


def run_round(connections: list[Connection], numbers: range) -> None:
    names = [string(f"sink-{number % 8}-{number // 8}") for number in numbers]
    shares = [names[start : start + IDS_PER_ROUND] for start in range(0, len(names), IDS_PER_ROUND)]
    timeout = struct.pack(">i", 60_000)
    responses = call(connections, INIT_PRODUCER_ID, [[name + timeout for name in share] for share in shares])

    writers = [(share[0], own[0][-10:]) for share, own in zip(shares, responses)]
    partition = struct.pack(">i", 1) + string(TOPIC) + struct.pack(">ii", 1, 0)
    acks = struct.pack(">h", -1)
    call(connections, ADD_PARTITIONS_TO_TXN, [[name + producer + partition] for name, producer in writers])
    call(connections, PRODUCE, [[name + acks + timeout + partition + sized(batch(producer))] for name, producer in writers])
    call(connections, END_TXN, [[name + producer + b"\x01"] for name, producer in writers])


def commit(producer: Producer) -> None:
    producer.begin_transaction()
    producer.produce(TOPIC, b"invoice", partition=0)
    producer.commit_transaction(PATIENCE)


def check_gauges(cluster: Cluster) -> None:
    metrics = get(f"{cluster.nodes[0]['admin']}/metrics", PATIENCE)
    for limit in ["transactional_ids", "producers"]:
        gauges = dict(re.findall(rf'flotilla_limit_(used|max){{limit="{limit}"}} (\d+)', metrics))
        # The ids of one proposal are admitted together.
        if int(gauges["used"]) > int(gauges["max"]) + CONNECTIONS:
            raise RuntimeError(f"the limit {limit} is exceeded: {gauges}")


def short_lived_ids(cluster: Cluster, size: int) -> None:
    cluster.cli("topic", "create", TOPIC, "--partitions=4")
    idle = Producer({"bootstrap.servers": cluster.kafka, "transactional.id": "billing-1"})
    idle.init_transactions(PATIENCE)
    commit(idle)
    cluster.settle()

    peak_mib = full_mib = 0.0
    step = CONNECTIONS * IDS_PER_ROUND
    with ExitStack() as stack, cluster.measure("new id", size):
        connections = [stack.enter_context(closing(Connection(cluster.kafka))) for _ in range(CONNECTIONS)]
        for start in range(0, size, step):
            run_round(connections, range(start, min(start + step, size)))
            peak_mib = max(peak_mib, memory_mib(cluster.nodes[0]["pid"]))
            # By this point, every shard has filled up and written a snapshot of its full size.
            if start <= CLUSTER_IDS_MAX * 1.25:
                full_mib = peak_mib

    if peak_mib > full_mib * MEMORY_GROWTH_MAX:
        raise RuntimeError(f"memory grew from {full_mib:.0f} to {peak_mib:.0f} MiB after the shards were full")
    check_gauges(cluster)
    commit(idle)
    # The smaller size does not fill the shards, so the two sizes are not compared.
    cluster.costs["node, MiB"] = Cost(peak_mib, cluster.costs["new id"].wall_ms, math.inf)
