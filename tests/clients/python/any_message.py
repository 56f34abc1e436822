"""Writes odd bytes, names and sizes with each protocol, and reads them in every way. A documented limit refuses a
write, or each reader gets the message whole, as docs/reference/messages.md says.

Needs FLOTILLA_NATS, FLOTILLA_REDIS, FLOTILLA_BOOTSTRAP and FLOTILLA_AMQP. FLOTILLA_SEED chooses the random messages.
"""

import asyncio
import json
import os
import random
import re
import secrets
from base64 import b64decode
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice

import pika
import redis
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from nats.aio.client import Client
from nats.errors import MaxPayloadError

from plan import BOOTSTRAP, LONG, Report, expect

SEED = int(os.environ.get("FLOTILLA_SEED", "1"))
PATIENCE_S = 60
FRAME_MIN, FRAME_MAX, MIB = 4096, 131_072, 1 << 20
pika.spec.FRAME_MIN_SIZE = FRAME_MIN  # pika has RabbitMQ's minimum of 8 KiB, but other clients may ask for less.
ENVELOPE, PROPERTIES = b"flotilla.envelope", b"amqp.properties"
ADDED = re.compile(rb"amqp\.(exchange|routing-key|converted)|kafka\.key|redis\.value|x-.*|Nats-.*")
OWN = re.compile(rb"x-(stream-offset|delivery-count|death|(first|last)-death-(queue|reason|exchange))")


@dataclass(frozen=True)
class Message:
    """The value of a header is bytes, None or, from AMQP, a list or a dict."""

    headers: list
    body: bytes | None = b"body"
    key: bytes | None = None
    door: str = ""
    is_ordinary: bool = False


def encoded(**properties):
    return b"".join(pika.BasicProperties(**properties).encode())


NAMES = [b"", b"a", b"a b", b" a", b"a:b", b"a\r\nb", b"a\0b", b"\xff", "größe".encode(), b"n" * 255, b"n" * 256]
NAMES += [b"value", b"key", b"kafka.key", b"redis.value", b"amqp.exchange", b"amqp.other", PROPERTIES, ENVELOPE]
NAMES += [b"Status", b"Nats-Subject", b"Nats-Request-Info"]
VALUES = [b"", None, b"1", b" 1", b"1\t", b"\x0b", b"a\r\n\r\nb", b"\n", b"\0", b"\xff\xfe", "ü".encode(), b"body"]
VALUES += [[1, "two"], {"deep": {"er": True}}]
KEYS = [b"", b"a.b", b"a b", b"a..b", b"\r\n", b"\xff", b"k" * 255, b"k" * 256, b"k" * 5000]


def messages():
    yield Message([(b"tenant", b"eu"), (b"status", b"a: b")], is_ordinary=True)
    yield from (Message([], body, is_ordinary=True) for body in (b"", None, bytes(range(256)), b"b" * FRAME_MAX))
    yield from (Message([(name, b"404"), (b"id", b"7")]) for name in NAMES)
    yield from (Message([(b"id", b"7"), (b"v", value)]) for value in VALUES)
    yield from (Message([], key=key) for key in KEYS)
    yield Message([(b"a", b"1"), (b"b", b"2"), (b"a", b"3"), (b"a", b"3")])
    yield Message([(b"kafka.key", b"header"), (b"key", b"header")], key=b"key")
    yield Message([(PROPERTIES, encoded(headers={"in": "1"})), (b"in", b"1"), (b"out", b"2")], key=b"key")
    yield Message([(PROPERTIES, encoded(headers={"in": "1"})), (b"in", b"other")])
    yield Message([(b"h%d" % number, b"") for number in range(600)])
    for size in (*range(FRAME_MIN - 80, FRAME_MIN, 8), FRAME_MAX - 100, FRAME_MAX - 34, FRAME_MAX, 200_000):
        yield Message([(b"v", b"x" * size)])
    yield Message([(b"id", b"7"), (b"v", b"line\n" * 40_000)])
    yield from (Message([], b"b" * size) for size in (MIB - 1000, MIB + 1000))

    draw = random.Random(SEED)

    def some(edges):
        return draw.choice(edges) if draw.random() < 0.7 else draw.randbytes(draw.choice((1, 3, 40, 300, 3000)))

    for _ in range(1500 if LONG else 30):
        headers = [(some(NAMES), some(VALUES)) for _ in range(draw.randrange(5))]
        yield Message(headers, some([b"", None, b"body"]), some([None] * 9 + KEYS))


def is_text(data):
    return isinstance(data, bytes) and data.decode(errors="replace").encode() == data


def as_bytes(value):
    return value.encode() if isinstance(value, str) else value


def table_of(properties):
    return [(as_bytes(name), as_bytes(value)) for name, value in (properties.headers or {}).items()]


def channel(frame_max=FRAME_MAX, is_strict=True):
    """A strict channel passes for amqp091-go's, and like that client fails at a frame above `frame_max`."""
    parameters = pika.URLParameters(os.environ["FLOTILLA_AMQP"].split(",")[0])
    parameters.frame_max, parameters.heartbeat = frame_max, 0
    parameters.client_properties = {"platform": "golang"} if is_strict else None
    connection = pika.BlockingConnection(parameters)
    inner = connection._impl
    process, received = inner._process_frame, inner.bytes_received

    def process_strictly(frame):
        nonlocal received
        size, received = inner.bytes_received - received, inner.bytes_received
        assert size <= frame_max or not is_strict, f"a frame of {size} bytes"
        if isinstance(frame, pika.frame.Header):
            frame.properties.is_oversized = size > frame_max
        process(frame)

    inner._process_frame = process_strictly
    return connection.channel()


class Pairs(dict):
    """Headers for nats.py that keep a repeated name."""

    def __init__(self, pairs):
        super().__init__(pairs)
        self.pairs = pairs

    def items(self):
        return self.pairs


class Nats(Client):
    @staticmethod
    def _parse_header_lines(raw):
        return Pairs([pair for line in raw.split(b"\r\n") for pair in Client._parse_header_lines(line).items()])


RUN = asyncio.new_event_loop().run_until_complete
NATS = Nats()
RUN(NATS.connect(os.environ["FLOTILLA_NATS"].split(",")[0]))
JETSTREAM = NATS.jetstream(timeout=PATIENCE_S)
REDIS = redis.Redis.from_url("redis://" + os.environ["FLOTILLA_REDIS"].split(",")[0], protocol=2, socket_timeout=60)
REDIS.response_callbacks.clear()
KAFKA = Producer({"bootstrap.servers": BOOTSTRAP, "message.max.bytes": 4 * MIB, "linger.ms": 0, "log_level": 2})
AMQP = channel()
AMQP.confirm_delivery()


# A writer returns the message as it has sent it, or None if its client cannot say such a message or a limit refuses it.
def write_kafka(log, message):
    if not all(is_text(name) and isinstance(value, bytes | None) for name, value in message.headers):
        return None
    if any(b"\0" in name for name, _ in message.headers):
        return None
    errors = []
    headers = [(name.decode(), value) for name, value in message.headers]
    KAFKA.produce(log, message.body, message.key, 0, headers=headers, on_delivery=lambda why, _: errors.append(why))
    KAFKA.flush(PATIENCE_S)
    if errors[0] is None:
        return message
    expect("the error", errors[0].code(), KafkaError.MSG_SIZE_TOO_LARGE)
    return expect("the refused body is above max.message.bytes", len(message.body) > MIB, True)


def write_redis(log, message):
    fields = message.headers + ([] if message.body is None else [(b"data", message.body)])
    if message.key is not None or not fields or not all(isinstance(value, bytes) for _, value in fields):
        return None
    try:
        REDIS.execute_command("XADD", log, "*", *(word for field in fields for word in field))
    except redis.ResponseError:
        return expect("the refused body is above max.message.bytes", len(message.body) > MIB, True)
    if len(fields) == 1 and not re.match(rb"amqp\.|redis\.value$", fields[0][0]):
        return replace(message, headers=[(b"redis.value", fields[0][0])], body=fields[0][1])
    return replace(message, headers=fields, body=None)


def write_amqp(log, message):
    headers = dict(message.headers)
    if message.key is not None or any(len(name) > 255 for name in headers):
        return None
    if len(encoded(headers=headers)) + 20 > FRAME_MAX:
        return None
    AMQP.basic_publish("", log, message.body or b"", pika.BasicProperties(headers=headers), mandatory=True)
    return replace(message, headers=list(headers.items()), body=message.body or b"")


def write_nats(log, message):
    subject = log.encode() + b"." + (message.key or b"plain")
    is_sayable = re.fullmatch(rb"[\w-]+(\.\w+)+", subject) and len(subject) < 4000
    for name, value in message.headers:
        # As from nats-server, nats.py takes the header Status for the server's. The server alone says who asks.
        is_name = re.fullmatch(rb"[\w.-]+", name) and name not in (b"Status", b"Nats-Request-Info")
        is_sayable = is_sayable and is_name and is_text(value) and not re.search(rb"^\s|[\r\n]|\s$", value)
    if not is_sayable:
        return None

    headers = Pairs([(name.decode(), value.decode()) for name, value in message.headers]) or None
    try:
        RUN(NATS.publish(subject.decode(), message.body or b"", headers=headers))
    except MaxPayloadError:
        return expect("the refused body is above max_payload", len(message.body) > MIB, True)
    return replace(message, key=subject, body=message.body or b"")


def fill(log):
    written = []
    for door, write in (("kafka", write_kafka), ("redis", write_redis), ("amqp", write_amqp), ("nats", write_nats)):
        written += [replace(sent, door=door) for message in messages() if (sent := write(log, message))]
    RUN(NATS.flush(PATIENCE_S))
    while REDIS.execute_command("XLEN", log) < len(written):
        RUN(asyncio.sleep(0.05))
    return written


# A reader yields the messages as its protocol shows them.
def read_kafka(log, count):
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": log, "fetch.wait.max.ms": 10, "log_level": 2})
    consumer.assign([TopicPartition(log, 0, 0)])
    for record in consumer.consume(count, PATIENCE_S):
        headers = [(name.encode(), value) for name, value in record.headers() or []]
        yield Message(headers, record.value(), record.key(), "kafka")
    consumer.close()


def of_redis(entries):
    return (Message(list(zip(words[::2], words[1::2])), door="redis") for _, words in entries)


def read_range(log, count):
    return of_redis(REDIS.execute_command("XRANGE", log, "-", "+"))


def read_group(log, count):
    REDIS.execute_command("XGROUP", "CREATE", log, "group", "0")
    while reply := REDIS.execute_command("XREADGROUP", "GROUP", "group", "one", "STREAMS", log, ">"):
        yield from of_redis(reply[0][1])


def of_amqp(method, properties, body):
    deaths = (properties.headers or {}).get("x-death")
    key = deaths[0]["routing-keys"][0] if deaths else method.routing_key
    return Message(table_of(properties), body, as_bytes(key), "amqp")


def read_consume(log, count, frame_max=FRAME_MAX, **arguments):
    reader = channel(frame_max)
    reader.basic_qos(prefetch_count=count)
    for delivery in islice(reader.consume(log, arguments=arguments, inactivity_timeout=PATIENCE_S), count):
        yield of_amqp(*delivery)
    reader.connection.close()


def read_stream(log, count):
    return read_consume(log, count, FRAME_MIN, **{"x-stream-offset": "first"})


def read_and_reject(log, count):
    reader = channel()
    for _ in range(count):
        method, properties, body = reader.basic_get(log)
        reader.basic_reject(method.delivery_tag, requeue=False)
        yield of_amqp(method, properties, body)
    reader.connection.close()


def of_nats(headers, body, subject):
    pairs = [(name.encode(), value.encode()) for name, value in (headers or {}).items()]
    return Message(pairs, body or b"", subject.encode(), "nats")


def read_pull(log, count):
    consumer = RUN(JETSTREAM.pull_subscribe("", durable="pull", stream=log))
    while count > 0:
        for one in RUN(consumer.fetch(min(count, 20), PATIENCE_S)):
            count -= 1
            RUN(one.ack())
            yield of_nats(one.headers, one.data, one.subject)


def read_push(log, count):
    consumer = RUN(JETSTREAM.subscribe("", stream=log, ordered_consumer=True))
    for _ in range(count):
        one = RUN(consumer.next_msg(PATIENCE_S))
        yield of_nats(one.headers, one.data, one.subject)
    RUN(consumer.unsubscribe())


def read_get(log, count):
    for sequence in range(1, count + 1):
        reply = RUN(NATS.request(f"$JS.API.STREAM.MSG.GET.{log}", b'{"seq": %d}' % sequence, PATIENCE_S))
        one = json.loads(reply.data)["message"]
        headers = Nats._parse_header_lines(b64decode(one.get("hdrs", "")))
        yield of_nats(headers, b64decode(one.get("data", "")), one["subject"])


def read_direct(log, count):
    for sequence in range(1, count + 1):
        one = RUN(JETSTREAM.get_msg(log, sequence, direct=True))
        yield of_nats(one.headers, one.data, one.subject)


def opened(got):
    """The message with the key and the headers of its envelope, if it has one."""

    def decode(item):
        return None if item is None else b64decode(item)

    with suppress(KeyError, TypeError, ValueError):
        text, body = dict(got.headers)[ENVELOPE], got.body
        if text == b"body" and got.door == "amqp":
            text, _, body = body.partition(b"\n")
        envelope = json.loads(text)
        headers = [(decode(name), decode(value)) for name, value in envelope["headers"]]
        return replace(got, headers=headers, body=body, key=decode(envelope["key"]))
    return None


def entries_of(properties):
    """With repeated names, which pika would drop."""
    pika.BasicProperties().decode(properties)
    place, end = 6, (6 + int.from_bytes(properties[2:6], "big") if properties[0] else 0)
    while place < end:
        name, place = pika.data.decode_short_string(properties, place)
        value, place = pika.data.decode_value(properties, place)
        yield as_bytes(name), as_bytes(value)


def application_headers(headers):
    """With the headers that lie in AMQP's properties, in place of those."""
    for place, (name, value) in enumerate(headers):
        # The flags of headers and a timestamp.
        if name == PROPERTIES and isinstance(value, bytes) and re.match(rb"[\0\x20][\0\x40]", value):
            with suppress(Exception):
                inner = list(entries_of(value))
                rest = headers[:place] + headers[place + 1 :]
                return rest + application_headers([pair for pair in inner if pair not in rest])
    return headers


def loss(sent, got, is_original=False):
    """What the reader lacks, if anything. `is_original` is false for a dead letter."""
    wanted, shown = application_headers(sent.headers), got.headers
    has_envelope = opened(got) is not None
    if ENVELOPE in dict(shown) and not has_envelope and got.door not in ("kafka", sent.door):
        is_entry = sent.key is None and (sent.body is None or b"redis.value" in dict(wanted))
        if not (got.door == "redis" and is_entry):
            return "a writer's header passes for an envelope"
    is_same = (got.key, got.headers, got.body) == (sent.key, sent.headers, sent.body)
    if is_original and sent.door == got.door == "kafka" and not is_same:
        return "the exact record"
    if has_envelope and sent.is_ordinary:
        return "an ordinary message has an envelope"

    # Redis shows body and key as fields. The header redis.value names the body's, and NATS does not show it.
    field = next((value for name, value in wanted if name == b"redis.value" and isinstance(value, bytes)), None)
    if sent.body is not None and field is not None and not has_envelope:
        if got.door == "redis" or (got.door == "nats" and sent.key is None):
            wanted = list(wanted)
            wanted.remove((b"redis.value", field))
    if got.door == "redis":
        body = (b"value" if field is None else field, sent.body)
        is_there = not sent.body or body in shown
        got = replace(got, body=sent.body if is_there else None, key=sent.key if (b"key", sent.key) in shown else None)
    if has_envelope:
        got = opened(got)
    if (got.body or b"") != (sent.body or b""):
        return "the body"
    if sent.key is not None and got.key != sent.key and (b"kafka.key", sent.key) not in got.headers:
        return "the key"

    # librdkafka ends a name at NUL.
    if got.door == "kafka" and not has_envelope and any(b"\0" in name for name, _ in wanted):
        return None
    shown = application_headers(got.headers)
    for name in dict(wanted):
        values = [value for other, value in wanted if other == name]
        left = [value for other, value in shown if other == name]
        if any(left.count(value) < values.count(value) for value in values):
            return f"the header {name[:20]}"
    known = {*dict(wanted), *((b"value", b"key", field) if got.door == "redis" else ())}
    strange = [name for name, _ in shown if name not in known and not ADDED.match(name)]
    return f"nothing, but gets the header {strange[0][:20]}" if strange else None


def check(read, log, written):
    got = list(read(log, len(written)))
    each = [(sent, loss(sent, one, not log.startswith("dead"))) for sent, one in zip(written, got)]
    losses = [f"{lost} of {sent.door} {sent!r:.170}" for sent, lost in each if lost]
    for lost in losses:
        print(f"{read.__name__} lacks {lost}")
    expect("messages, and losses", (len(got), losses), (len(written), []))
    return len(got)


def check_lenient(log, written, **arguments):
    """As from RabbitMQ, an AMQP message arrives unchanged in a frame of any size. No other exceeds `frame_max`."""
    reader = channel(FRAME_MIN, is_strict=False)
    reader.basic_qos(prefetch_count=len(written))
    deliveries = reader.consume(log, arguments=arguments, inactivity_timeout=PATIENCE_S)
    for sent, (method, properties, body) in zip(written, deliveries):
        got = of_amqp(method, properties, body)
        if sent.door == "amqp":
            headers = [(name, value) for name, value in got.headers if not OWN.fullmatch(name)]
            expect("headers and body", (headers, body), (sent.headers, sent.body))
        else:
            expect(f"excess and loss of {sent!r:.170}", (properties.is_oversized, loss(sent, got)), (False, None))
    reader.connection.close()
    return len(written)


def main():
    report = Report("any-message", SEED, 3000 if LONG else 300)
    stream, queue, dead = (f"{name}-{secrets.token_hex(4)}" for name in ("stream", "queue", "dead"))
    RUN(JETSTREAM.add_stream(name=stream, subjects=[f"{stream}.>"], allow_direct=True))
    AMQP.queue_declare(dead, durable=True)
    AMQP.queue_declare(queue, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    AMQP.queue_bind(queue, "amq.nats", f"{queue}.#")

    in_stream, in_queue = fill(stream), fill(queue)
    for read in (read_kafka, read_range, read_group, read_stream, read_pull, read_push, read_get, read_direct):
        report.check(f"stream-{read.__name__}", lambda: check(read, stream, in_stream))
    for read in (read_kafka, read_range, read_pull, read_and_reject):
        report.check(f"queue-{read.__name__}", lambda: check(read, queue, in_queue))
    report.check("stream-lenient", lambda: check_lenient(stream, in_stream, **{"x-stream-offset": "first"}))
    report.check("dead-lenient", lambda: check_lenient(dead, in_queue))
    for read in (read_kafka, read_consume):
        report.check(f"dead-{read.__name__}", lambda: check(read, dead, in_queue))
    RUN(NATS.close())
    report.finish()


if __name__ == "__main__":
    main()
