"""Prints the streams of Redis and NATS as `read.py` does, and then uses them again."""

import asyncio
import json
import sys

import jetstream
import redis_streams

json.dump({"redis": redis_streams.read(), "jetstream": asyncio.run(jetstream.read())}, sys.stdout)
for name in ("in-snapshot", "in-log"):
    asyncio.run(jetstream.go_on(name))
