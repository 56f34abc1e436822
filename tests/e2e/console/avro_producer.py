"""`avro_producer.py BOOTSTRAP COUNT` writes orders with confluent-kafka's Avro serializer.

The serializer uses the client's in-memory registry. This script copies the registered schemas to the topic `_schemas`,
in the format of a real registry.
"""
import json
import sys
from decimal import Decimal

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

ORDER = {
    "type": "record",
    "name": "Order",
    "namespace": "shop",
    "fields": [
        {"name": "number", "type": "long"},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
        {"name": "note", "type": ["null", "string"], "default": None},
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
    ],
}


def main(bootstrap: str, count: int) -> None:
    registry = SchemaRegistryClient.new_client({"url": "mock://"})
    serialize_key = AvroSerializer(registry, '"long"')
    serialize_value = AvroSerializer(registry, json.dumps(ORDER))
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": "lz4"})

    for number in range(count):
        state = "NEW" if number % 20 else "PAID"
        order = {"number": number, "state": state, "note": "<b>gift</b>", "total": Decimal("19.90")}
        key = serialize_key(number, SerializationContext("orders", MessageField.KEY))
        value = serialize_value(order, SerializationContext("orders", MessageField.VALUE))
        producer.produce("orders", value, key)

    for subject in ["orders-key", "orders-value"]:
        latest = registry.get_latest_version(subject)
        version = {"subject": subject, "version": latest.version}
        schema = {**version, "id": latest.schema_id, "schema": latest.schema.schema_str, "deleted": False}
        producer.produce("_schemas", json.dumps(schema), json.dumps({"keytype": "SCHEMA", **version, "magic": 1}))
    assert producer.flush(60) == 0


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
