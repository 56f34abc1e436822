"""The Python clients for `run --closing`. Each stays connected, and answers a line with `ok` after a round of work."""

import asyncio
import os
import random
import sys

USER = os.environ["FLOTILLA_USER"]
PASSWORD = os.environ["FLOTILLA_PASSWORD"]
WAIT = 20


def new_id():
    return str(random.randrange(10**12))


async def serve(work):
    while await asyncio.to_thread(sys.stdin.readline):
        await work()
        print("ok", flush=True)


async def by_confluent():
    from confluent_kafka import Consumer, Producer

    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
    login |= {"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"], "sasl.username": USER, "sasl.password": PASSWORD}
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


async def by_pika():
    import pika

    url = f"amqp://{USER}:{PASSWORD}@{os.environ['FLOTILLA_AMQP']}?heartbeat=0"
    channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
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
    import redis

    client = redis.Redis.from_url(f"redis://{USER}:{PASSWORD}@{os.environ['FLOTILLA_REDIS']}")
    if not client.exists(USER):
        client.xgroup_create(USER, USER, mkstream=True)

    async def work():
        entry = client.xadd(USER, {"job": new_id()})
        assert client.xreadgroup(USER, "worker", {USER: ">"}, block=WAIT * 1000)
        assert client.xack(USER, USER, entry) == 1

    await serve(work)


async def by_nats():
    import nats

    url = f"nats://{USER}:{PASSWORD}@{os.environ['FLOTILLA_NATS']}"
    client = await nats.connect(url, inbox_prefix=os.environ["FLOTILLA_INBOX"], allow_reconnect=False)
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


CLIENTS = {"confluent": by_confluent, "pika": by_pika, "redis-py": by_redis, "nats-py": by_nats}
asyncio.run(CLIENTS[sys.argv[1]]())
