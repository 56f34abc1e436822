"""The Python clients for `run --closing`. Each stays connected, and answers a line with `ok` after a round of work."""

import asyncio
import os
import random
import ssl
import sys
from contextlib import suppress

USER = os.environ["FLOTILLA_USER"]
PASSWORD = os.environ["FLOTILLA_PASSWORD"]
# With the CA, a client uses TLS and logs in. Without it, only nats.py gives its name.
CA = os.environ.get("FLOTILLA_CA")
TLS = ssl.create_default_context(cafile=CA) if CA else None
WAIT = 20


def new_id():
    return str(random.randrange(10**12))


async def serve(work):
    while await asyncio.to_thread(sys.stdin.readline):
        await work()
        print("ok", flush=True)


async def by_confluent():
    from confluent_kafka import Consumer, Producer

    login = {"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"]}
    if CA:
        login |= {"security.protocol": "SASL_SSL", "ssl.ca.location": CA, "sasl.mechanism": "SCRAM-SHA-256"}
        login |= {"sasl.username": USER, "sasl.password": PASSWORD}
    producer = Producer(login | {"enable.idempotence": True})
    consumer = Consumer(login | {"group.id": USER, "auto.offset.reset": "earliest"})

    async def work():
        body = new_id().encode()
        producer.produce(USER, body)
        assert producer.flush(WAIT) == 0
        if not consumer.assignment():
            consumer.subscribe([USER])
        while consumer.poll(WAIT).value() != body:
            pass
        consumer.commit(asynchronous=False)

    await serve(work)
    consumer.close()


def amqp_channel(user):
    import pika

    login = f"{user}:{PASSWORD}@" if CA else ""
    parameters = pika.URLParameters(f"amqp://{login}{os.environ['FLOTILLA_AMQP']}?heartbeat=0")
    if CA:
        parameters.ssl_options = pika.SSLOptions(TLS, parameters.host)
    return pika.BlockingConnection(parameters).channel()


def redis_client(user):
    import redis

    address = os.environ["FLOTILLA_REDIS"]
    url = f"rediss://{user}:{PASSWORD}@{address}?ssl_ca_certs={CA}" if CA else f"redis://{address}"
    return redis.Redis.from_url(url)


async def by_pika():
    import pika

    channel = amqp_channel(USER)
    channel.queue_declare(USER, durable=True)
    deliveries = channel.consume(USER, auto_ack=True, inactivity_timeout=WAIT)

    async def work():
        answers = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", USER, b"job", pika.BasicProperties(reply_to=answers))
        assert next(deliveries)[2] == b"job"
        channel.basic_get(answers)

    await serve(work)
    channel.connection.close()


async def by_redis():
    client = redis_client(USER)
    if not client.exists(USER):
        client.xgroup_create(USER, USER, mkstream=True)

    async def work():
        entry = client.xadd(USER, {"job": new_id()})
        assert client.xreadgroup(USER, "worker", {USER: ">"}, block=WAIT * 1000)
        assert client.xack(USER, USER, entry) == 1

    await serve(work)


async def by_nats():
    import nats

    token = os.environ.get("FLOTILLA_NATS_TOKEN")
    seed_file = os.environ.get("FLOTILLA_NATS_SEED")
    login = "" if token or seed_file else f"{USER}:{PASSWORD}@"
    client = await nats.connect(f"nats://{login}{os.environ['FLOTILLA_NATS']}", token=token, nkeys_seed=seed_file,
                                tls=TLS, inbox_prefix=os.environ["FLOTILLA_INBOX"], allow_reconnect=False)
    js = client.jetstream(timeout=WAIT)

    async def answer(request):
        await request.respond(request.data)

    await client.subscribe(f"{USER}.ask", cb=answer)
    events = await client.subscribe(f"{USER}.events.>")
    await js.add_stream(name=USER, subjects=[f"{USER}.jobs.*"])
    jobs = await js.pull_subscribe(f"{USER}.jobs.*", durable=USER, stream=USER)
    bucket = await js.create_key_value(bucket=USER)
    watcher = await bucket.watchall()

    async def work():
        await client.request(f"{USER}.ask", b"", WAIT)
        for _ in range(3):
            await client.publish(f"{USER}.events.{new_id()}")
            await events.next_msg(WAIT)
            await js.publish(f"{USER}.jobs.{new_id()}")
            await (await jobs.fetch(1, WAIT))[0].ack_sync(WAIT)
        ordered = await js.subscribe(f"{USER}.jobs.*", stream=USER, ordered_consumer=True)
        await ordered.next_msg(WAIT)
        await ordered.unsubscribe()

        key = new_id()
        await bucket.put(key, b"x")
        while getattr(await watcher.updates(WAIT), "key", None) != key:
            pass
        assert key in await bucket.keys()

    await serve(work)
    await client.close()


async def reader():
    """Answers a user's name with those that it can read of the queue `billing` and the Redis key `mailer`."""
    import pika.exceptions as refusals
    from redis.exceptions import NoPermissionError

    for user in map(str.strip, sys.stdin):
        read = []
        with suppress(refusals.ProbableAccessDeniedError, refusals.ChannelClosedByBroker):
            amqp_channel(user).basic_get("billing")
            read.append("billing")
        with suppress(NoPermissionError):
            redis_client(user).xrange("mailer")
            read.append("mailer")
        print(*read, flush=True)


CLIENTS = {"confluent": by_confluent, "pika": by_pika, "redis-py": by_redis, "nats-py": by_nats, "reader": reader}
asyncio.run(CLIENTS[sys.argv[1]]())
