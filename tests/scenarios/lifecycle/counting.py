"""Counted traffic in four protocols, from the endurance test's clients. The writers run through every change."""

import math
import time
import zlib
from contextlib import ExitStack
from functools import partial

from deployment import Deployment
from endurance import stop
from ledger import LATE, LIVE, READERS, payload
from testbed import report, until
from traffic import PARTITIONS, Amqp, JetStream, Kafka, Redis, Traffic
from workers import Worker, failures

# The two AMQP queues have the names of the readers.
TOPICS = [Kafka.log, *READERS, Redis.log, JetStream.log]
# Multiplies the rates of the endurance test.
RATE = 3
# How long the nodes that are about to be lost keep acknowledging writes that the survivors do not get.
SPLIT_S = 2

Partition = tuple[str, int]


def partition_of(traffic: Traffic, reader: str, number: int) -> Partition:
    """Where `reader` finds a message. librdkafka chooses the partition by the CRC-32 of the key."""
    if isinstance(traffic, Kafka):
        return traffic.log, zlib.crc32(payload(traffic.log, number)[:8]) % PARTITIONS
    return reader if isinstance(traffic, Amqp) else traffic.log, 0


class CountedTraffic:
    """One reader of each log catches up after every change. The other reads the whole log at the end."""

    def __init__(self, cluster: Deployment) -> None:
        self.cluster = cluster
        self.traffic = [kind(cluster) for kind in (Kafka, Amqp, Redis, JetStream)]
        self.writers = [Worker(f"{each.log} writer", each.write, each.writes_per_second * RATE)
                        for each in self.traffic]
        for writer in self.writers:
            writer.start()

    def verify(self) -> None:
        """Checks that every writer makes progress, and that no acknowledged message is missing."""
        goals = {writer: writer.steps + 2 for writer in self.writers}
        until("all writers make progress", lambda: failures or all(one.steps >= goals[one] for one in goals))
        self.read(LIVE)

    def finish(self) -> None:
        self.verify()
        stop(self.writers)
        for reader in READERS:
            self.read(reader)
        report(", ".join(f"{each.log}: {each.ledger.acknowledged} acknowledged" for each in self.traffic))

    def read(self, reader: str) -> None:
        began = time.monotonic()
        workers = [Worker(f"{each.log} {reader} reader", partial(each.read, reader)) for each in self.traffic]
        for worker in workers:
            worker.session_s = math.inf
            worker.start()
        try:
            for each in self.traffic:
                until(f"the {reader} reader of {each.log} has every acknowledged message",
                      lambda: failures or not each.ledger.owes(reader, began))
        finally:
            stop(workers)
        assert not failures, failures

    def await_replicas(self) -> None:
        """Waits until all three replicas hold the messages that are acknowledged so far."""
        goals = {partition: max(ends) for partition, ends in self.replica_ends().items()}

        def are_held() -> bool:
            ends = self.replica_ends()
            return all(len(ends[partition]) == 3 and min(ends[partition]) >= goals[partition] for partition in goals)

        until("all replicas hold the acknowledged messages", are_held)

    def replica_ends(self) -> dict[Partition, list[int]]:
        ends: dict[Partition, list[int]] = {}
        for topic in TOPICS:
            for replica in self.cluster.json("partition", "describe", topic):
                ends.setdefault((topic, replica["partition"]), []).append(replica["high_watermark"])
        return ends

    def lose_and_recover(self, *lost: int) -> set[Partition]:
        """Returns the partitions that the recovery names. Only they may lack messages, and only those that were
        acknowledged after the lost nodes were cut off."""
        # The locks of the ledgers keep the writers waiting until the nodes are cut off.
        with ExitStack() as locks:
            for each in self.traffic:
                locks.enter_context(each.ledger.lock)
            held = {each.log: set(each.ledger.owed[LATE]) for each in self.traffic}
            self.await_replicas()
            self.cluster.cut_off(*lost)
        time.sleep(SPLIT_S)
        for node in lost:
            self.cluster.destroy(node)

        sent = {each.log: each.ledger.sent for each in self.traffic}
        logs = self.cluster.recover(*lost)["logs"]
        named = {(log["topic"], log["partition"]) for log in logs if log["may_have_lost_writes"]}

        for each in self.traffic:
            recent = set(range(sent[each.log])) - held[each.log]
            for reader in READERS:
                each.ledger.excuse(reader, {one for one in recent if partition_of(each, reader, one) in named})
        self.verify()
        return {partition for partition in named if partition[0] in TOPICS}
