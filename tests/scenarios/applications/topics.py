"""Writes the input of the stream processors, and reads and counts committed output."""

from collections import defaultdict

from confluent_kafka import OFFSET_BEGINNING, Consumer, IsolationLevel, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from scenario import TIMEOUT_S, Cluster, Load, assert_each_once
from testbed import report, until

CUSTOMERS = 17
PARTITIONS = 3


def client_config(cluster: Cluster) -> dict[str, object]:
    # docs/operate/operations.md#client-failover-during-a-restart explains the recovery strategy.
    return {"bootstrap.servers": cluster.bootstrap, "metadata.recovery.strategy": "none", "log_level": 0}


class CommittedReader:
    """Reads a topic from its beginning with `read_committed`."""

    def __init__(self, cluster: Cluster, topic: str, partitions: int) -> None:
        self.config = client_config(cluster)
        options = {"group.id": "check", "enable.auto.commit": False, "auto.offset.reset": "error"}
        options |= {"isolation.level": "read_committed", "enable.partition.eof": True}
        self.consumer = Consumer(self.config | options)
        self.partitions = [TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)]
        self.consumer.assign(self.partitions)
        self.reached = [0] * partitions
        self.values: list[str] = []

    def read(self) -> list[str]:
        """Returns all values so far."""
        while (record := self.consumer.poll(0)) is not None:
            if record.error():
                assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                self.reached[record.partition()] = record.offset()
            else:
                self.values.append(record.value().decode())
        return self.values

    def finish(self) -> list[str]:
        """Reads up to the high watermarks, so that no duplicate can hide in or behind an open transaction."""
        admin = AdminClient(self.config)
        latest = {partition: OffsetSpec.latest() for partition in self.partitions}
        offsets = admin.list_offsets(latest, isolation_level=IsolationLevel.READ_UNCOMMITTED)
        ends = {partition.partition: future.result().offset for partition, future in offsets.items()}

        def is_at_end() -> bool:
            self.read()
            return all(self.reached[index] >= end for index, end in ends.items())

        until("no transaction is open in the output", is_at_end)
        self.consumer.close()
        return self.values


class Orders:
    """Writes `ORDER CUSTOMER` to each input topic, and expects `ORDER CUSTOMER COUNT` in the topic `counted`."""

    def __init__(self, cluster: Cluster, *inputs: str) -> None:
        for topic in (*inputs, "counted"):
            cluster.cli("topic", "create", topic, f"--partitions={PARTITIONS}")
        self.inputs = inputs
        self.producer = Producer(client_config(cluster) | {"enable.idempotence": True})
        self.errors: list[KafkaError] = []
        self.output = CommittedReader(cluster, "counted", PARTITIONS)

    def load(self) -> Load:
        return Load(self.write, lambda: max(self.counted(), default=-1), interval_s=0.02)

    def write(self, order: int) -> None:
        for topic in self.inputs:
            self.producer.produce(topic, f"{order} {order % CUSTOMERS}", str(order), on_delivery=self.delivered)
        self.producer.poll(0)

    def delivered(self, error: KafkaError | None, _: object) -> None:
        if error:
            self.errors.append(error)

    def counted(self) -> list[int]:
        return [int(value.split()[0]) for value in self.output.read()]

    def check(self, written: int) -> None:
        """Each order must occur once. A gap or a repetition in a customer's counts shows wrongly restored state."""
        assert self.producer.flush(TIMEOUT_S) == 0 and not self.errors, f"the input is incomplete: {self.errors[:3]}"
        try:
            until(f"all {written} orders are counted", lambda: len(set(self.counted())) >= written)
        finally:
            assert_each_once("orders", self.counted(), range(written))

        rows = [tuple(map(int, value.split())) for value in self.output.finish()]
        assert_each_once("orders", (order for order, _, _ in rows), range(written))
        counts = defaultdict(list)
        for _, customer, count in rows:
            counts[customer].append(count)
        for customer, found in counts.items():
            assert_each_once(f"the counts of customer {customer}", found, range(1, len(found) + 1))
        report(f"ok: {written} orders, each counted exactly once")
