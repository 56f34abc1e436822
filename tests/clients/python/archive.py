"""Clients at all four doors beside an archive: `archive.py`, with FLOTILLA_BOOTSTRAP, and with FLOTILLA_AMQP, FLOTILLA_REDIS and
FLOTILLA_NATS of a node that stays alive. Each number goes to one log after the other, so a copy shows whether it is of one moment.

Standard input takes `mark` before each point, `rest` to stop the load until the next mark, and `advance` to wait for more rounds.
`check MARK BOOTSTRAP AMQP REDIS NATS` reads a restore of the point after that mark, counted from 0, and prints a digest of it.
"""

import asyncio
import hashlib
import os
import sys
import threading
from collections import defaultdict

import nats
import redis
from confluent_kafka import OFFSET_BEGINNING, AcknowledgeType, Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

import backup
from backup import PATIENCE_S, RING, connect, until
from backup_transactions import SEGMENT_BYTES, begun, write

KAFKA = {**backup.KAFKA, "reconnect.backoff.max.ms": 200, "retry.backoff.ms": 10, "retry.backoff.max.ms": 200}
PARTITIONS = {backup.TOPIC: backup.PARTITIONS, "ledger": 2, "drafts": 1, "tasks": 1, "keyed": 1, "brief": 1}
ROUNDS_PER_MARK = 2
KEYS = 3
wait = asyncio.new_event_loop().run_until_complete


def prepare():
    """The topics that compaction and retention shorten have their only replica on node 2."""
    backup.prepare()
    admin = AdminClient(KAFKA)
    topics = [NewTopic(name, PARTITIONS[name], 3) for name in ("ledger", "drafts", "tasks")]
    for name, config in [("keyed", {"cleanup.policy": "compact"}), ("brief", {"retention.bytes": str(2 * SEGMENT_BYTES)})]:
        topics.append(NewTopic(name, 1, replica_assignment=[[2]], config=config | {"segment.bytes": str(SEGMENT_BYTES)}))
    for created in admin.create_topics(topics).values():
        created.result(PATIENCE_S)

    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    group = ConfigResource(ConfigResource.Type.GROUP, "workers", incremental_configs=[earliest])
    admin.incremental_alter_configs([group])[group].result(PATIENCE_S)


def worker(kafka):
    member = ShareConsumer({**kafka, "group.id": "workers", "share.acknowledgement.mode": "explicit", "fetch.wait.max.ms": 10})
    member.subscribe(["tasks"])
    return member


def accept(member):
    """Returns the tasks of one poll, if their acknowledgement is confirmed."""
    records = list(member.poll(0.02))
    for record in records:
        member.acknowledge(record, AcknowledgeType.ACCEPT)
    return [] if any(member.commit_sync().values()) else [int(record.value()) for record in records]


class Load:
    def __init__(self):
        self.rounds = 0
        self.accepted = set()
        # At each mark: the finished rounds, and the accepted tasks.
        self.marks = []
        self.runner = None
        self.is_resting = False
        self.producer = Producer({**KAFKA, "enable.idempotence": True, "linger.ms": 0})
        self.teller, self.drafter = begun("teller"), begun("drafter")
        self.member = worker(KAFKA)

        self.channel = connect(os.environ["FLOTILLA_AMQP"] + "?heartbeat=0")
        self.channel.confirm_delivery()
        self.channel.queue_declare("jobs", durable=True)

        self.redis = redis.Redis.from_url("redis://" + os.environ["FLOTILLA_REDIS"])
        self.redis.xgroup_create("events", "readers", mkstream=True)

        self.jetstream = wait(nats.connect(os.environ["FLOTILLA_NATS"], allow_reconnect=False)).jetstream(timeout=PATIENCE_S)
        wait(self.jetstream.add_stream(name="SHOP", subjects=["shop"]))
        self.bucket = wait(self.jetstream.create_key_value(bucket="prices"))

    def run(self):
        while not self.is_resting:
            for door in (self.by_kafka, self.by_amqp, self.by_redis, self.by_nats):
                door(self.rounds)
            self.rounds += 1

    def by_kafka(self, number):
        backup.write(self.producer, number)
        for partition in (0, 1):
            self.teller.produce("ledger", str(number), partition=partition)
        self.teller.commit_transaction(PATIENCE_S)
        self.teller.begin_transaction()

        self.accepted |= set(accept(self.member))
        write(self.producer, "tasks", "task", str(number))
        for topic in ("keyed", "brief"):
            write(self.producer, topic, str(number % KEYS), f"{number:{SEGMENT_BYTES // 2}}")

    def by_amqp(self, number):
        self.channel.basic_publish("", "jobs", str(number))
        method, _, _ = self.channel.basic_get(RING[number % len(RING)])
        if method:
            self.channel.basic_reject(method.delivery_tag, requeue=False)

    def by_redis(self, number):
        """The odd numbers stay pending."""
        entry = self.redis.xadd("events", {"number": number})
        self.redis.xreadgroup("readers", "ann", {"events": ">"})
        if number % 2 == 0:
            try:
                self.redis.xack("events", "readers", entry)
            except redis.ResponseError as error:
                # The leader was killed. The entry is acknowledged, and only the count is unknown.
                if "the outcome is unknown" not in str(error):
                    raise
        self.redis.set("newest", number)

    def by_nats(self, number):
        wait(self.jetstream.publish("shop", str(number).encode()))
        wait(self.bucket.put("newest", str(number).encode()))

    def mark(self):
        """Lets the load advance. The transaction with the last mark's number commits, and that with this one's stays open."""
        self.drafter.commit_transaction(PATIENCE_S)
        self.drafter.begin_transaction()
        write(self.drafter, "drafts", "draft", str(len(self.marks)))
        self.advance()
        self.marks.append((self.rounds, set(self.accepted)))

    def advance(self):
        goal, accepted = self.rounds + ROUNDS_PER_MARK, len(self.accepted)
        if not self.runner:
            self.is_resting = False
            self.runner = threading.Thread(target=self.run, daemon=True)
            self.runner.start()
        until("the load", lambda: self.rounds >= goal and len(self.accepted) > accepted)

    def rest(self):
        self.is_resting = True
        self.runner.join()
        self.runner = None
        self.marks[-1] = (self.rounds, set(self.accepted))


def read_topics(kafka):
    """The committed records of each topic, as (number, partition, offset, timestamp), once no transaction is open."""
    options = {**kafka, "group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    reader, hasty = Consumer(options), Consumer({**options, "isolation.level": "read_uncommitted"})
    partitions = [TopicPartition(topic, index, OFFSET_BEGINNING) for topic, count in PARTITIONS.items() for index in range(count)]
    # Otherwise librdkafka looks for the leaders only after a second.
    reader.list_topics(timeout=PATIENCE_S)
    for one in (one for one in partitions if one.topic in ("ledger", "drafts")):
        until("the markers", lambda: reader.get_watermark_offsets(one, PATIENCE_S) == hasty.get_watermark_offsets(one, PATIENCE_S))

    reader.assign(partitions)
    records, ended = defaultdict(list), set()
    while len(ended) < len(partitions):
        record = reader.poll(PATIENCE_S)
        if record.error():
            assert record.error().name() == "_PARTITION_EOF", record.error()
            ended.add((record.topic(), record.partition()))
        else:
            records[record.topic()].append((int(record.value()), record.partition(), record.offset(), record.timestamp()))
    reader.close()
    hasty.close()
    return {topic: sorted(found) for topic, found in records.items()}


def unfinished_tasks(kafka, member):
    """What the share group delivers before a new task."""
    write(Producer(kafka), "tasks", "task", "-1")
    tasks = []
    until("the new task", lambda: tasks.extend(accept(member)) or -1 in tasks)
    member.close()
    return sorted(tasks)[1:]


def read_jobs(url):
    channel = connect(url)
    count = channel.queue_declare("jobs", passive=True).method.message_count
    deliveries = channel.consume("jobs", auto_ack=True, inactivity_timeout=PATIENCE_S)
    jobs = [int(next(deliveries)[2]) for _ in range(count)]
    channel.connection.close()
    return jobs


async def read_nats(address):
    client = await nats.connect(address)
    jetstream = client.jetstream(timeout=PATIENCE_S)
    count = (await jetstream.stream_info("SHOP")).state.messages
    reader = await jetstream.subscribe("shop", ordered_consumer=True)
    sales = [int((await reader.next_msg(PATIENCE_S)).data) for _ in range(count)]
    newest = await (await jetstream.key_value("prices")).get("newest")
    await client.close()
    return sales, int(newest.value)


def check(load, mark, bootstrap, amqp_url, redis_address, nats_address):
    kafka = {**KAFKA, "bootstrap.servers": bootstrap}
    member = worker(kafka)
    records = read_topics(kafka)
    numbers = {topic: [record[0] for record in found] for topic, found in records.items()}
    unfinished = unfinished_tasks(kafka, member)
    jobs = read_jobs(amqp_url)
    backup.check_ring(amqp_url)
    with redis.Redis.from_url(f"redis://{redis_address}") as client:
        entries, newest = client.xrange("events"), int(client.get("newest"))
        pending = [entry["message_id"] for entry in client.xpending_range("events", "readers", "-", "+", len(entries))]
    sales, price = wait(read_nats(nats_address))

    rounds, accepted = load.marks[mark]
    events = [int(fields[b"number"]) for _, fields in entries]
    ledger, keyed, brief = numbers["ledger"][::2], numbers["keyed"], numbers["brief"]
    assert numbers["ledger"][1::2] == ledger, f"a transaction is torn: {numbers['ledger']}"
    for log in (numbers[backup.TOPIC], ledger, numbers["tasks"], jobs, events, sales):
        assert log == list(range(len(log))), log
    assert keyed[-KEYS:] == list(range(keyed[-1] + 1))[-KEYS:] and brief == list(range(brief[0], brief[-1] + 1)), (keyed, brief)

    # In the order in which a round writes.
    ends = [log[-1] for log in (numbers[backup.TOPIC], ledger, numbers["tasks"], keyed, brief, jobs, events, [newest], sales, [price])]
    assert ends[-1] + 1 >= rounds, f"{rounds} rounds were acknowledged: {ends}"
    assert ends == sorted(ends, reverse=True) and ends[0] - ends[-1] <= 1, f"not one moment: {ends}"
    assert numbers.get("drafts", []) == list(range(mark)), numbers.get("drafts")
    assert not accepted & set(unfinished) and (ends[2] < ends[0] or ends[2] in unfinished), (accepted, unfinished)
    assert [entry for entry in pending if entry != entries[-1][0]] == [entry for entry, _ in entries[1:-1:2]], pending
    if mark == len(load.marks) - 1:
        assert keyed[0] > 0 and brief[0] > 0, "compaction or retention has deleted nothing"

    # Compaction and retention go on while the load rests.
    records["keyed"], records["brief"] = records["keyed"][-KEYS:], records["brief"][-1:]
    return hashlib.sha256(repr((sorted(records.items()), unfinished, ends, entries, pending)).encode()).hexdigest()


def fail(thread):
    threading.__excepthook__(thread)
    os._exit(1)


def main():
    threading.excepthook = fail
    prepare()
    load = Load()
    for line in sys.stdin:
        match line.split():
            case ["mark"]:
                answer = load.mark()
            case ["advance"]:
                answer = load.advance()
            case ["rest"]:
                answer = load.rest()
            case ["check", mark, *addresses]:
                answer = check(load, int(mark), *addresses)
            case _:
                raise ValueError(line)
        print(answer or "ok", flush=True)
    # The clients would wait for their cluster, which is gone.
    os._exit(0)


if __name__ == "__main__":
    main()
