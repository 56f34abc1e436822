"""An EndTxn that arrives after its retry must not end the producer's next transaction (KAFKA-17754).
Nor may a batch that the producer has abandoned replace a batch of its next transaction.

confluent-kafka reaches a cluster of one node through a proxy, which holds a request back and hangs up on the client.
"""

import socket
import struct
import threading
import time
from contextlib import suppress
from queue import Queue

from confluent_kafka import KafkaError, KafkaException, Producer

from confluent_client import COMMON, Client
from plan import BOOTSTRAP, Report, create, expect, topic_name

PRODUCE = struct.pack(">h", 0)
ADD_PARTITIONS = struct.pack(">h", 24)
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
        self.api_to_hold = None
        self.releases_before_produce = False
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
            if request[4:6] == self.api_to_hold:
                self.api_to_hold = None
                self.held.put((node, request, unsent))
                client.shutdown(socket.SHUT_RDWR)
                return
            if self.releases_before_produce and request[4:6] == PRODUCE:
                self.releases_before_produce = False
                self.release()
            node.sendall(request)

    def respond(self, node, client, unsent):
        theirs, ours = (self.host.encode() + struct.pack(">i", port) for port in (self.node_port, self.port))
        for response in frames(node):
            try:
                client.sendall(response.replace(theirs, ours))
            except OSError:
                unsent.put(response)

    def release(self):
        """Delivers the held request on the connection that it came from, and waits until the node has answered."""
        node, request, unsent = self.held.get_nowait()
        node.sendall(request)
        expect("the response's correlation id", unsent.get(timeout=TIMEOUT_S)[4:8], request[8:12])


def new_producer(client, proxy, config):
    topic = topic_name(client.name, "late")
    create(client, topic, 1, {})
    own = {"bootstrap.servers": f"{proxy.host}:{proxy.port}", "transactional.id": topic}
    producer = Producer(COMMON | own | config)
    producer.init_transactions(TIMEOUT_S)
    return topic, producer


def late_end(client, proxy, late, opposite, wanted):
    """The end of the first transaction arrives again amid the second, which the producer ends the opposite way."""
    topic, producer = new_producer(client, proxy, {})

    def write(value):
        producer.produce(topic, value)
        expect(f"records in flight after {value}", producer.flush(TIMEOUT_S), 0)

    producer.begin_transaction()
    write(b"first")
    proxy.api_to_hold = END_TXN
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


def abandoned_batch(client, proxy, values, is_late):
    """The producer aborts while a batch waits for its retry, and reuses that batch's sequence number for `values`."""
    config = {"retry.backoff.ms": 3000, "retry.backoff.max.ms": 3000, "linger.ms": 200}
    topic, producer = new_producer(client, proxy, config)
    producer.list_topics(topic, TIMEOUT_S)

    def transact():
        producer.begin_transaction()
        for value in values:
            producer.produce(topic, value)
        producer.commit_transaction(TIMEOUT_S)

    producer.begin_transaction()
    proxy.api_to_hold = PRODUCE
    producer.produce(topic, b"abandoned")
    proxy.held.put(proxy.held.get(timeout=TIMEOUT_S))
    time.sleep(0.5)  # The producer must notice the closed connection before it aborts.
    if not is_late:
        proxy.release()
    producer.abort_transaction(TIMEOUT_S)
    proxy.releases_before_produce = is_late

    failure = None
    try:
        transact()
    except KafkaException as exception:
        failure = (exception.args[0].code(), exception.args[0].txn_requires_abort())
    expect("the error, and whether it requires an abort", failure, (KafkaError.UNKNOWN_PRODUCER_ID, True))

    producer.abort_transaction(TIMEOUT_S)
    transact()
    expect("committed records", [value for _, value in client.read_committed(topic, len(values))], values)
    return len(values)


def abort_after_lost_add(client, proxy):
    """The connection breaks during AddPartitionsToTxn, and the producer aborts a transaction that never opened."""
    topic, producer = new_producer(client, proxy, {})
    producer.list_topics(topic, TIMEOUT_S)
    wanted = []
    for pause_s in (0.02, 0.1, 0.3):
        producer.begin_transaction()
        proxy.api_to_hold = ADD_PARTITIONS
        producer.produce(topic, b"aborted")
        proxy.held.get(timeout=TIMEOUT_S)
        time.sleep(pause_s)
        producer.abort_transaction(TIMEOUT_S)

        wanted.append(str(pause_s).encode())
        producer.begin_transaction()
        producer.produce(topic, wanted[-1])
        producer.commit_transaction(TIMEOUT_S)
    expect("committed records", [value for _, value in client.read_committed(topic, len(wanted))], wanted)
    return len(wanted)


def main():
    client, proxy = Client(), Proxy()
    commit, abort = Producer.commit_transaction, Producer.abort_transaction
    report = Report(client.name, client.version)
    report.check("late-commit", lambda: late_end(client, proxy, commit, abort, [b"first", b"last"]))
    report.check("late-abort", lambda: late_end(client, proxy, abort, commit, [b"before", b"after", b"last"]))
    report.check("reused-sequence", lambda: abandoned_batch(client, proxy, [b"debit"], is_late=False))
    report.check("larger-batch", lambda: abandoned_batch(client, proxy, [b"debit", b"credit"], is_late=False))
    report.check("late-batch", lambda: abandoned_batch(client, proxy, [b"debit"], is_late=True))
    report.check("lost-add", lambda: abort_after_lost_add(client, proxy))
    report.finish()


if __name__ == "__main__":
    main()
