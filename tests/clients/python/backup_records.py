"""Leaves in partition 0 of a topic what a log may hold besides its records: `backup_records.py TOPIC`, with FLOTILLA_BOOTSTRAP of one node.

An idempotent producer sends three batches of ten records, each twice, and then the log start moves into the first. 26 records stay.
They are an hour old, and some lack a key or a value.
"""

import os
import socket
import struct
import sys
import time

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from kafka.record.default_records import DefaultRecordBatchBuilder

BOOTSTRAP = os.environ["FLOTILLA_BOOTSTRAP"]
PATIENCE_S = 60
PRODUCE, GZIP = 0, 1


def batch(first: int) -> bytes:
    builder = DefaultRecordBatchBuilder(2, GZIP, False, producer_id=900, producer_epoch=0, base_sequence=first, batch_size=1 << 20)
    for delta in range(10):
        number = first + delta
        key = f"key {number}".encode() if number % 3 else None
        value = bytes([number, 255]) * 100 if number % 4 else None
        builder.append(delta, int(time.time() * 1000) - 3_600_000 - number, key, value, [("twice", b"\xff"), ("twice", None)])
    return bytes(builder.build())


def produce(topic: str, records: bytes) -> int:
    """Returns the base offset."""
    head = struct.pack(">hhihhhi", PRODUCE, 3, 0, -1, -1, -1, PATIENCE_S * 1000)
    request = head + struct.pack(">ih", 1, len(topic)) + topic.encode() + struct.pack(">iii", 1, 0, len(records)) + records
    host, port = BOOTSTRAP.rsplit(":", 1)
    with socket.create_connection((host, int(port)), PATIENCE_S) as connection, connection.makefile("rb") as stream:
        connection.sendall(struct.pack(">i", len(request)) + request)
        response = stream.read(struct.unpack(">i", stream.read(4))[0])
    error, offset = struct.unpack(">hq", response[-22:-12])
    assert not error, f"error {error}"
    return int(offset)


def main(topic: str) -> None:
    for first in (0, 10, 20):
        records = batch(first)
        assert produce(topic, records) == produce(topic, records) == first
    admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
    [deletion] = admin.delete_records([TopicPartition(topic, 0, 4)]).values()
    assert deletion.result(PATIENCE_S).low_watermark == 4


if __name__ == "__main__":
    main(sys.argv[1])
