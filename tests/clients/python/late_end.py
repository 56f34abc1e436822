"""An EndTxn that arrives after its retry must not end the producer's next transaction (Jepsen's finding in Kafka).

confluent-kafka reaches a cluster of one node through a proxy, which holds an EndTxn back and hangs up on the client.
"""

import socket
import struct
import threading
from contextlib import suppress
from queue import Queue

from confluent_kafka import Producer

from confluent_client import COMMON, Client
from plan import BOOTSTRAP, Report, create, expect, topic_name

END_TXN = struct.pack(">h", 26)
TIMEOUT_S = 30


def frames(connection):
    """The requests or responses of a connection, each with its length."""
    with suppress(OSError), connection.makefile("rb") as stream:
        while length := stream.read(4):
            yield length + stream.read(int.from_bytes(length, "big"))


def start(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


class Proxy:
    """Passes everything on, and puts its own port in the place of the node's in each response."""

    def __init__(self):
        self.host, port = BOOTSTRAP.split(":")
        self.listener = socket.create_server((self.host, 0))
        self.node_port, self.port = int(port), self.listener.getsockname()[1]
        self.holds_next_end = False
        self.held = Queue()
        start(self.accept)

    def accept(self):
        while True:
            start(self.serve, self.listener.accept()[0])

    def serve(self, client):
        node = socket.create_connection((self.host, self.node_port))
        unsent = Queue()
        start(self.respond, node, client, unsent)
        for request in frames(client):
            if self.holds_next_end and request[4:6] == END_TXN:
                self.holds_next_end = False
                self.held.put((node, request, unsent))
                client.shutdown(socket.SHUT_RDWR)
                return
            node.sendall(request)

    def respond(self, node, client, unsent):
        theirs, ours = (self.host.encode() + struct.pack(">i", port) for port in (self.node_port, self.port))
        for response in frames(node):
            try:
                client.sendall(response.replace(theirs, ours))
            except OSError:
                unsent.put(response)

    def release(self):
        """Delivers the held EndTxn on the connection that it came from, and waits until the node has answered."""
        node, request, unsent = self.held.get_nowait()
        node.sendall(request)
        expect("the response's correlation id", unsent.get(timeout=TIMEOUT_S)[4:8], request[8:12])


def late_end(client, proxy, late, opposite, wanted):
    """The end of the first transaction arrives again amid the second, which the producer ends the opposite way."""
    topic = topic_name(client.name, "late")
    create(client, topic, 1, {})
    producer = Producer(COMMON | {"bootstrap.servers": f"{proxy.host}:{proxy.port}", "transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)

    def write(value):
        producer.produce(topic, value)
        expect(f"records in flight after {value}", producer.flush(TIMEOUT_S), 0)

    producer.begin_transaction()
    write(b"first")
    proxy.holds_next_end = True
    late(producer, TIMEOUT_S)

    producer.begin_transaction()
    write(b"before")
    proxy.release()
    write(b"after")
    opposite(producer, TIMEOUT_S)

    producer.begin_transaction()
    write(b"last")
    producer.commit_transaction(TIMEOUT_S)
    expect("committed records", [value for _, value in client.read_committed(topic, len(wanted))], wanted)
    return len(wanted)


def main():
    client, proxy = Client(), Proxy()
    commit, abort = Producer.commit_transaction, Producer.abort_transaction
    report = Report(client.name, client.version)
    report.check("late-commit", lambda: late_end(client, proxy, commit, abort, [b"first", b"last"]))
    report.check("late-abort", lambda: late_end(client, proxy, abort, commit, [b"before", b"after", b"last"]))
    report.finish()


if __name__ == "__main__":
    main()
