"""Writes, reads and continues Kafka transactions (storage level 5) in every state.

The name of everything that an open transaction uses begins with `ongoing-`. backups.rs relies on that, because a
restore aborts these transactions."""

from collections import Counter
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from kafka.protocol.consumer import OffsetFetchRequest
from kafka.protocol.producer import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    InitProducerIdRequest,
    TxnOffsetCommitRequest,
)

from cluster import BOOTSTRAP, PATIENCE_SECONDS, Metadata, ask, batch, coordinator, eventually, good, holds, http, now_ms
from fill_groups import LONGEST_MS, commit, coordinated
from fill_level3 import IN_LOG, IN_SNAPSHOT
from fill_queues import await_standing
from fill_topics import append, create
from level4 import consume

INVALID_PRODUCER_ID_MAPPING, CONCURRENT_TRANSACTIONS, UNSTABLE_OFFSET_COMMIT, PRODUCER_FENCED = 49, 51, 88, 90
PREFIXES = ("ended-", "ongoing-")
# The topic whose offsets the transactions commit.
SOURCE = "plain"
# A transactional id, and a topic whose only replica is on node 3.
UNMARKED = "ended-without-marker"
# A transactional id whose open transaction overlaps the markers of the previous one (storage level 6), and its topic.
OVERLAPPING = "ongoing-overlap"


class Producer:
    """A transactional producer that can continue the transaction of another process, which no client library can.
    It commits offsets for the group that has the same name as its transactional id."""

    def __init__(self, prefix: str, name: str) -> None:
        self.name = coordinated(prefix, name)
        # Half of the producers use the newer protocol of KIP-890, which adds partitions and groups implicitly.
        self.is_implicit = name == IN_LOG
        self.id = self.epoch = -1
        self.sequences: Counter[str] = Counter()

    def ask(self, request: Any, version: int, **fields: Any) -> Any:
        identity = {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}
        if request is AddPartitionsToTxnRequest:
            identity = {f"v3_and_below_{key}": value for key, value in identity.items()}
        key_type = 0 if request is TxnOffsetCommitRequest else 1
        return ask(coordinator(self.name, key_type), request(version=version, **identity, **fields))

    def init(self) -> "Producer":
        def once() -> None:
            response = self.ask(InitProducerIdRequest, 4, transaction_timeout_ms=LONGEST_MS)
            good(response.error_code, f"InitProducerId of {self.name}")
            self.id, self.epoch = response.producer_id, response.producer_epoch

        eventually(once)
        return self

    def describe(self) -> dict[str, Any]:
        return eventually(lambda: http("GET", f"/v1/transactions/{self.name}"))

    def resume(self) -> "Producer":
        """Takes over the stored producer id and epoch. An open transaction has one record in each of its topics."""
        stored = self.describe()
        self.id, self.epoch = stored["producer_id"], stored["producer_epoch"]
        self.sequences = Counter(partition["topic"] for partition in stored["partitions"])
        return self

    def add(self, topics: list[str]) -> list[int]:
        """Returns the error code of each topic."""
        response = self.ask(AddPartitionsToTxnRequest, 3, v3_and_below_topics=[(topic, [0]) for topic in topics])
        return [result.results_by_partition[0].partition_error_code for result in response.results_by_topic_v3_and_below]

    def send(self, topics: list[str], value: str) -> None:
        def add() -> None:
            for code in self.add(topics):
                good(code, f"AddPartitionsToTxn of {self.name}")

        if not self.is_implicit:
            eventually(add)
        for topic in topics:
            state = (self.id, self.epoch, self.sequences[topic])
            encoded = batch([(now_ms(), None, value.encode(), [])], producer=state, is_transactional=True)
            append(topic, 0, encoded, transactional_id=self.name, version=12 if self.is_implicit else 7)
            self.sequences[topic] += 1

    def send_offset(self, offset: int) -> None:
        def once() -> None:
            if not self.is_implicit:
                good(self.ask(AddOffsetsToTxnRequest, 3, group_id=self.name).error_code, self.name)
            topics = [(SOURCE, [(0, offset, 1, "in a transaction")])]
            response = self.ask(TxnOffsetCommitRequest, 5 if self.is_implicit else 3, group_id=self.name, topics=topics)
            good(response.topics[0].partitions[0].error_code, f"TxnOffsetCommit of {self.name}")

        eventually(once)

    def end(self, commits: bool, expected_error: int = 0) -> None:
        def once() -> Any:
            response = self.ask(EndTxnRequest, 5 if self.is_implicit else 3, committed=commits)
            if response.error_code != expected_error:
                good(response.error_code, f"EndTxn of {self.name}")
                raise AssertionError(f"EndTxn of {self.name} succeeded instead of failing with {expected_error}")
            return response

        response = eventually(once)
        if self.is_implicit and not expected_error:
            self.id, self.epoch = response.producer_id, response.producer_epoch
            self.sequences.clear()

    def await_state(self, state: str) -> None:
        eventually(lambda: holds(self.describe()["state"] == state, f"{self.name} is not in the state {state}"))


def logs(prefix: str, name: str) -> list[str]:
    """The names of a topic and of a queue, which get the same records."""
    return [f"{prefix}-topic-{name}", f"{prefix}-queue-{name}"]


def fill(name: str) -> None:
    ended, ongoing = logs("ended", name), logs("ongoing", name)
    for topic, queue in (ended, ongoing):
        # Short segments put the transactions into the partition's checkpoints too.
        create(topic, segment_ms="1")
        http("POST", "/v1/queues", {"name": queue})

    producer = Producer("ended-commit", name).init()
    for offset, value in enumerate(("first", "aborted", "second"), 1):
        producer.send(ended + ongoing, value)
        producer.send_offset(offset)
        producer.end(commits=value != "aborted")
    producer.await_state("CompleteCommit")

    producer = Producer("ended-abort", name).init()
    producer.send(ended, "aborted by an operator")
    http("POST", f"/v1/transactions/{producer.name}/abort", {})
    producer.await_state("CompleteAbort")
    Producer("unused", name).init()

    for outcome in ("commit", "abort"):
        producer = Producer(f"ongoing-{outcome}", name).init()
        commit(producer.name, 1, "before the transaction", topic=SOURCE)
        producer.send(ongoing, f"to {outcome}")
        producer.send_offset(5)
    for topic in ongoing:
        append(topic, 0, batch([(now_ms(), None, b"plain", [])]))


def write_to_node_3() -> None:
    create(UNMARKED, 1, [3])
    Producer(UNMARKED, IN_LOG).init().send([UNMARKED], "committed")

    # With offsets, the next transaction inherits the participants of this one.
    create(OVERLAPPING)
    producer = Producer(OVERLAPPING, IN_SNAPSHOT).init()
    producer.send([UNMARKED], "overlapped")
    producer.send_offset(3)


def commit_without_node_3() -> None:
    """Leaves two committed transactions whose markers the coordinators must still write. One has an open successor."""
    producer = Producer(UNMARKED, IN_LOG).resume()
    producer.end(commits=True)
    producer.await_state("PrepareCommit")

    producer = Producer(OVERLAPPING, IN_SNAPSHOT).resume()
    producer.end(commits=True)

    def open_successor() -> None:
        # The request opens the transaction, although its response cannot wait long enough for the marker.
        codes = producer.add([OVERLAPPING])
        holds(codes == [CONCURRENT_TRANSACTIONS] and producer.describe()["state"] == "Ongoing", codes)

    eventually(open_successor)


def read_committed(topics: list[str], bootstrap: str = BOOTSTRAP) -> dict[str, list[str]]:
    """The values that a `read_committed` consumer gets, except for the records with a key that go_on.py appends."""
    if not topics:
        return {}
    config = {"enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    values: dict[str, list[str]] = {topic: [] for topic in topics}
    unfinished = set(topics)
    with Consumer({"bootstrap.servers": bootstrap, "group.id": "never-joined"} | config) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in topics])
        while unfinished:
            record = consumer.poll(PATIENCE_SECONDS)
            assert record is not None, f"the consumer does not reach the end of {unfinished}"
            if record.error():
                assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                unfinished.discard(record.topic())
            elif record.key() is None:
                values[record.topic()].append(record.value().decode())
    return values


def stable_offset(group: str) -> int | str:
    def once() -> int | str:
        request = OffsetFetchRequest(version=7, group_id=group, topics=[(SOURCE, [0])], require_stable=True)
        response = ask(coordinator(group), request)
        good(response.error_code, f"offsets of {group}")
        partition = response.topics[0].partitions[0]
        if partition.error_code == UNSTABLE_OFFSET_COMMIT:
            return "pending"
        good(partition.error_code, f"offsets of {group}")
        return partition.committed_offset

    return eventually(once)


def read() -> dict[str, Any]:
    stored = ("state", "producer_id", "producer_epoch", "timeout_ms", "started_ms", "partitions", "groups")
    rows = eventually(lambda: http("GET", "/v1/transactions?all=true"))
    return {
        "transactions": {row["id"]: {key: row[key] for key in stored} for row in rows},
        "stable_offsets": {row["id"]: stable_offset(row["id"]) for row in rows},
        "read_committed": read_committed([name for name in eventually(Metadata).topics if name.startswith(PREFIXES)]),
    }


def expect(prefix: str, name: str, values: list[str]) -> None:
    """Checks that the topic and the queue deliver exactly these values."""
    topic, queue = logs(prefix, name)
    found = read_committed([topic])[topic]
    assert found == values, f"{topic}: {found}"

    await_standing(queue, ready=len(values), delayed=0)
    found = [body.decode() for body in consume(queue, len(values))]
    assert found == values, f"{queue}: {found}"
    await_standing(queue, unacked=0)


def go_on(name: str) -> None:
    """Commits one open transaction, aborts the other by fencing its producer, and reuses a stored id."""
    committing = Producer("ongoing-commit", name).resume()
    committing.send(logs("ongoing", name), "continued")
    committing.end(commits=True)
    committing.await_state("CompleteCommit")

    fenced = Producer("ongoing-abort", name).resume()
    Producer("ongoing-abort", name).init()
    fenced.end(commits=True, expected_error=PRODUCER_FENCED)

    expect("ongoing", name, ["first", "second", "to commit", "plain", "continued"])
    assert (stable_offset(committing.name), stable_offset(fenced.name)) == (5, 1)
    commit_another(Producer("unused", name).resume(), name)


def go_on_restored(name: str) -> None:
    """The restore has aborted the open transactions, and each producer must initialize again."""
    for prefix in ("ongoing-commit", "ongoing-abort"):
        producer = Producer(prefix, name).resume()
        producer.await_state("CompleteAbort")
        producer.end(commits=True, expected_error=INVALID_PRODUCER_ID_MAPPING)
        assert stable_offset(producer.name) == 1

    expect("ongoing", name, ["first", "second", "plain"])
    commit_another(Producer("ongoing-commit", name).init(), name)


def go_on_overlapping(is_restored: bool) -> None:
    """The predecessor is committed. Its successor continues, unless a restore has aborted it."""
    producer = Producer(OVERLAPPING, IN_SNAPSHOT).resume()
    assert stable_offset(producer.name) == 3
    if is_restored:
        producer.await_state("CompleteAbort")
        producer.init()

    producer.sequences.clear()
    producer.send([OVERLAPPING], "successor")
    producer.end(commits=True)
    producer.await_state("CompleteCommit")
    found = read_committed([UNMARKED, OVERLAPPING])
    assert found == {UNMARKED: ["committed", "overlapped"], OVERLAPPING: ["successor"]}, found


def commit_another(producer: Producer, name: str) -> None:
    producer.send(logs("ended", name), "third")
    producer.end(commits=True)
    producer.await_state("CompleteCommit")
    expect("ended", name, ["first", "second", "third"])
