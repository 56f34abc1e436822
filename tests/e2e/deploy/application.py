"""An application of all four protocols, which knows only the files from `flotilla user add --app --out`."""

import asyncio
import shlex
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import nats
import pika
import redis
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js import JetStreamContext

TIMEOUT = 60


def denied(kind: type[Exception], words: str, action: Callable[..., object], *arguments: object) -> None:
    try:
        action(*arguments)
    except kind as error:
        assert words in repr(error), repr(error)
    else:
        raise AssertionError(f"{action.__name__}{arguments} was allowed")


class Application:
    """Every application uses the same names in its virtual host, and writes its own name as the data."""

    def __init__(self, directory: Path) -> None:
        self.name = directory.name
        self.data = self.name.encode()
        self.env = dict(word.split("=", 1) for word in shlex.split((directory / "app.env").read_text(), comments=True))
        self.kafka = dict(line.split("=", 1) for line in (directory / "librdkafka.conf").read_text().splitlines())
        self.admin = AdminClient(self.kafka)
        self.redis = redis.from_url(self.env["REDIS_URL"], ssl_ca_certs=self.env["REDIS_CA"], socket_timeout=TIMEOUT)

    def amqp(self, vhost: str | None = None) -> pika.BlockingConnection:
        parameters = pika.URLParameters(self.env["AMQP_URL"])
        tls = ssl.create_default_context(cafile=self.env["AMQP_CA"])
        parameters.ssl_options = pika.SSLOptions(tls, parameters.host)
        parameters.virtual_host = vhost or parameters.virtual_host
        return pika.BlockingConnection(parameters)

    def nats(self, work: Callable[..., Awaitable[None]] | None, user: str | None = None) -> None:
        async def ignore(_error: Exception) -> None:
            pass

        async def session() -> None:
            client = await nats.connect(
                self.env["NATS_URL"].split(","), user=user or self.env["NATS_USER"], password=self.env["NATS_PASSWORD"],
                tls=ssl.create_default_context(cafile=self.env["NATS_CA"]), allow_reconnect=False,
                connect_timeout=TIMEOUT, error_cb=ignore)
            await work(client, client.jetstream(timeout=TIMEOUT))
            await client.close()

        asyncio.run(session())

    def produce(self, topic: str) -> None:
        errors = []
        producer = Producer(self.kafka)
        producer.produce(topic, self.data, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT) == 0
        if errors[0]:
            raise KafkaException(errors[0])

    def consumer(self) -> Consumer:
        settings = {"group.protocol": "consumer", "auto.offset.reset": "earliest", "enable.auto.commit": False,
                    "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        return Consumer(self.kafka | settings | {"group.id": f"{self.name}.readers"})

    def records(self, topic: str) -> list[bytes]:
        consumer, values = self.consumer(), []
        consumer.assign([TopicPartition(topic, 0, 0)])
        while not (message := consumer.poll(TIMEOUT)).error():
            values.append(message.value())
        consumer.close()
        if message.error().code() != KafkaError._PARTITION_EOF:
            raise KafkaException(message.error())
        return values

    def subscribe(self, topic: str) -> bytes:
        with closing(self.consumer()) as consumer:
            consumer.subscribe([topic])
            while error := (message := consumer.poll(TIMEOUT)).error():
                if error.code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(error)
            consumer.commit(message, asynchronous=False)
            return message.value()

    def use_kafka(self) -> None:
        topic = f"{self.name}.orders"
        for created in self.admin.create_topics([NewTopic(topic, 1), NewTopic(f"dlq.{topic}", 1)]).values():
            created.result(TIMEOUT)
        producer = Producer(self.kafka | {"transactional.id": f"{self.name}.writer"})
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
        producer.produce(topic, self.data)
        producer.commit_transaction(TIMEOUT)
        assert self.subscribe(topic) == self.data

    def use_amqp(self) -> None:
        def receive(queue: str, arguments: dict[str, str] | None = None) -> pika.BasicProperties:
            method, properties, body = next(channel.consume(queue, arguments=arguments, inactivity_timeout=TIMEOUT))
            assert body == self.data, (queue, body)
            channel.basic_ack(method.delivery_tag)
            channel.cancel()
            return properties

        with self.amqp() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=1)
            channel.queue_declare("jobs", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
            replies = channel.queue_declare("", exclusive=True).method.queue
            channel.basic_publish("", "jobs", self.data, pika.BasicProperties(reply_to=replies), mandatory=True)
            channel.basic_publish("", receive("jobs").reply_to, self.data, mandatory=True)
            receive(replies)

            channel.exchange_declare("events", "topic", durable=True)
            channel.queue_bind("jobs", "events", "order.#")
            channel.basic_publish("events", "order.paid", self.data, mandatory=True)

            # An ordinary queue would not deliver an acknowledged message again.
            channel.queue_declare("history", durable=True, arguments={"x-queue-type": "stream"})
            channel.basic_publish("", "history", self.data, mandatory=True)
            for _ in range(2):
                assert receive("history", {"x-stream-offset": "first"}).headers["x-stream-offset"] == 0

    def use_redis(self) -> None:
        key, group = f"{self.name}.visits:eu", f"{self.name}.statistics"
        self.redis.xgroup_create(key, group, "0", mkstream=True)
        entry = self.redis.xadd(key, {"by": self.data}, maxlen=100)
        assert self.redis.xreadgroup(group, "one", {key: ">"})
        assert self.redis.xack(key, group, entry) == 1
        assert self.redis.set(f"{self.name}.lock", self.data, nx=True, ex=3600)
        with self.redis.pubsub() as subscriber:
            subscriber.subscribe(f"{self.name}.news")
            assert subscriber.get_message(timeout=TIMEOUT)["type"] == "subscribe"
            self.redis.publish(f"{self.name}.news", self.data)
            assert subscriber.get_message(timeout=TIMEOUT)["data"] == self.data

    def use_nats(self) -> None:
        async def echo(request: Msg) -> None:
            await request.respond(request.data)

        async def work(client: Client, jetstream: JetStreamContext) -> None:
            await client.subscribe("echo", queue="servers", cb=echo)
            assert (await client.request("echo", self.data, timeout=TIMEOUT)).data == self.data

            await jetstream.add_stream(name="PARCELS", subjects=["parcels.>"])
            await jetstream.publish("parcels.new", self.data)
            for durable in ("drivers", None):
                consumer = await jetstream.pull_subscribe("parcels.>", durable=durable)
                [message] = await consumer.fetch(1, timeout=TIMEOUT)
                assert message.data == self.data
                await message.ack_sync(timeout=TIMEOUT)

            bucket = await jetstream.create_key_value(bucket="settings")
            await bucket.put("owner", self.data)
            await bucket.purge("old")
            assert await bucket.keys() == ["owner"]

        self.nats(work)

    def shared_topic(self, stream: str) -> str:
        """The name under which Kafka and Redis clients see a stream. No other application's stream is listed."""
        topics = self.admin.list_topics(timeout=TIMEOUT).topics
        [topic] = [name for name in topics if name.startswith(f"queue-{stream}-")]
        return topic

    def check_data(self) -> None:
        """Everything that the `use_` methods have stored is there, and nothing else."""
        async def work(_client: Client, jetstream: JetStreamContext) -> None:
            assert (await jetstream.get_last_msg("PARCELS", "parcels.new")).data == self.data
            assert (await (await jetstream.key_value("settings")).get("owner")).value == self.data

        self.nats(work)
        assert self.records(f"{self.name}.orders") == [self.data]
        for stream in ("PARCELS", "history"):
            assert self.records(self.shared_topic(stream)) == [self.data]
        assert len(self.redis.xrange(self.shared_topic("PARCELS"))) == 1
        assert [fields for _, fields in self.redis.xrange(f"{self.name}.visits:eu")] == [{b"by": self.data}]
        assert self.redis.get(f"{self.name}.lock") == self.data
        with self.amqp() as connection:
            method, _, body = connection.channel().basic_get("jobs")
            assert (body, method.message_count) == (self.data, 0)

    def check_topic_is_denied(self, topic: str) -> None:
        denied(KafkaException, "TOPIC_AUTHORIZATION_FAILED", self.subscribe, topic)
        denied(KafkaException, "TOPIC_AUTHORIZATION_FAILED", self.produce, topic)
        denied(KafkaException, "TOPIC_AUTHORIZATION_FAILED", self.admin.delete_topics([topic])[topic].result, TIMEOUT)
        self.check_key_is_denied(topic)

    def check_key_is_denied(self, key: str) -> None:
        for command in ["XRANGE - +", "XADD * a b", "GET", "SET a", "DEL", "PUBLISH a", "SUBSCRIBE"]:
            verb, *rest = command.split()
            denied(redis.exceptions.NoPermissionError, "", self.redis.execute_command, verb, key, *rest)

    def check_names_are_denied(self, other: str) -> None:
        group = f"{other}.readers"
        denied(KafkaException, "GROUP_AUTHORIZATION_FAILED", self.admin.delete_consumer_groups([group])[group].result)
        producer = Producer(self.kafka | {"transactional.id": f"{other}.writer"})
        denied(KafkaException, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", producer.init_transactions, TIMEOUT)
        for key in ("visits:eu", "lock", "news"):
            self.check_key_is_denied(f"{other}.{key}")
        assert self.redis.keys(f"{other}*") == []
        denied(redis.exceptions.ResponseError, "", self.redis.flushall)

    def check_vhost_is_denied(self, vhost: str) -> None:
        denied(pika.exceptions.AMQPConnectionError, "530", self.amqp, vhost)
        denied(nats.errors.Error, "Authorization Violation", self.nats, None, f"{vhost}:{self.name}")

    def check_queue_does_not_adopt(self, topic: str) -> None:
        """In the virtual host `/`, a queue would use the topic of the same name."""
        with self.amqp() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            assert channel.queue_declare(topic, durable=True).method.message_count == 0
            channel.basic_publish("", topic, self.data)
            channel.queue_delete(topic)

    def declare_queue(self, name: str) -> None:
        with self.amqp() as connection:
            connection.channel().queue_declare(name, durable=True)

    def delete_logs_of_vhost(self) -> None:
        async def work(_client: Client, jetstream: JetStreamContext) -> None:
            await jetstream.delete_stream("PARCELS")
            await jetstream.delete_key_value("settings")

        self.nats(work)
        with self.amqp() as connection:
            for queue in ("jobs", "history"):
                connection.channel().queue_delete(queue)
