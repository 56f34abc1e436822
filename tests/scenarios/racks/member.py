"""Like Member.java, with librdkafka and in the group `librdkafka`."""

import sys

from confluent_kafka import Consumer

consumer = Consumer({"bootstrap.servers": sys.argv[1], "client.rack": sys.argv[2], "group.id": "librdkafka",
                     "auto.offset.reset": "error", "log_level": 0})
consumer.subscribe(["orders"])
while True:
    if (record := consumer.poll(1)) is not None:
        assert not record.error(), record.error()
        print("record", record.partition(), record.value().decode(), flush=True)
