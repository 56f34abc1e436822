"""Runs one bad neighbor. Usage: neighbors.py PROTOCOL NEIGHBOR SIZE HOST

The process prints "prepared", and begins to misbehave when it reads a line. After a second line, it prints a report on
what the neighbor has done.
"""

import asyncio
import json
import sys
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable

from raw_clients import FILLER, PAYLOAD_SIGN, RAW_CLIENTS, SOCKET_BUFFER_BYTES, RawAmqp, RawClient, RawSubscriber

# The number of clients that prepare at the same time.
PREPARING_MAX = 16
RECONNECT_DELAY = 1


class Neighbor(ABC):
    """`size` clients, each of which reconnects if the node closes its connection."""

    def __init__(self, protocol: type[RawClient], size: int, host: str) -> None:
        self.protocol, self.size, self.host = protocol, size, host
        self.clients: dict[int, RawClient] = {}
        # How much each client has done, in a unit that the neighbor chooses.
        self.work: Counter[int] = Counter()
        self.disconnects = 0

    async def connect(self) -> RawClient:
        client = self.protocol(self.host)
        try:
            await client.connect()
        except OSError:
            client.socket.close()
            raise
        return client

    async def for_each(self, step: Callable[[int], Awaitable[None]]) -> None:
        async def take_turns(first: int) -> None:
            for number in range(first, self.size, PREPARING_MAX):
                await step(number)

        await asyncio.gather(*map(take_turns, range(PREPARING_MAX)))

    async def join(self, number: int) -> None:
        self.clients[number] = await self.connect()

    async def store(self, body: bytes, count: int = 1) -> None:
        """Fails unless the log accepts the messages."""
        client = await self.connect()
        request = client.message(body)
        for sent in range(0, count, 50):
            await client.publish(request, min(50, count - sent))
        assert client.accepted == count, f"the log accepted {client.accepted} of {count} messages"
        client.socket.close()

    async def prepare(self) -> None:
        await self.for_each(self.join)

    async def persist(self, number: int) -> None:
        while True:
            try:
                if number not in self.clients:
                    await self.join(number)
                return await self.misbehave(number, self.clients[number])
            except* OSError as errors:
                print(f"client {number}: {errors.exceptions[0]!r}")
                self.disconnects += 1
            if client := self.clients.pop(number, None):
                client.socket.close()
            await asyncio.sleep(RECONNECT_DELAY)

    async def run(self) -> None:
        await asyncio.gather(*map(self.persist, range(self.size)))

    async def misbehave(self, number: int, client: RawClient) -> None:
        """Runs one client until its connection fails. A neighbor without clients replaces `run` instead."""
        raise NotImplementedError

    @abstractmethod
    async def report(self) -> tuple[bool, str]:
        """Whether the neighbor has done its work, and what it has done."""


class FrozenConsumers(Neighbor):
    """Consumers that ask for a backlog, and never read it."""

    async def prepare(self) -> None:
        # The consumers of a queue share its messages, while those of other logs all read the same ones.
        backlog_bytes = min(self.size * 8_000_000, 800_000_000) if self.protocol is RawAmqp else 12_000_000
        message_bytes = self.protocol.backlog_message_bytes
        await self.store(FILLER * message_bytes, backlog_bytes // message_bytes)
        self.served: set[int] = set()
        await super().prepare()

    async def misbehave(self, number: int, client: RawClient) -> None:
        await client.request_backlog(number)
        self.work[number] += 1
        while True:
            if number not in self.served and client.has_unread_payload():
                self.served.add(number)
            await asyncio.sleep(1)

    async def report(self) -> tuple[bool, str]:
        # A node may keep most of the consumers waiting, to save its memory.
        text = f"{len(self.work)} consumers asked for messages, and {len(self.served)} have unread ones"
        return len(self.work) == self.size and bool(self.served), text


class SlowUploads(Neighbor):
    """Publishers that send a message of 16 MB at 100 kB/s."""

    BODY = FILLER * 16_000_000
    CHUNK_BYTES, CHUNK_INTERVAL = 10_000, 0.1

    async def prepare(self) -> None:
        await self.store(self.BODY)
        await super().prepare()

    async def misbehave(self, number: int, client: RawClient) -> None:
        request = client.message(self.BODY)
        while True:
            for at in range(0, len(request), self.CHUNK_BYTES):
                await client.send(request[at:at + self.CHUNK_BYTES])
                self.work[number] += self.CHUNK_BYTES
                await asyncio.sleep(self.CHUNK_INTERVAL)
            await client.read_result()

    async def report(self) -> tuple[bool, str]:
        # A node may stop reading an upload, but a client that has begun one at least fills its socket's buffer.
        least = min(self.work[number] for number in range(self.size))
        text = f"{self.work.total() / 1e6:.1f} MB sent, at least {least / 1e6:.1f} MB by each client"
        return least >= SOCKET_BUFFER_BYTES, text


class OfflinePublishers(Neighbor):
    """Publishers that do not wait for results. The trial takes their log offline after the preparation."""

    BODY = FILLER * 10_000
    BURST, TOTAL_MESSAGES_PER_SECOND = 10, 5_000

    async def prepare(self) -> None:
        await self.store(self.BODY)
        self.publishers: list[RawClient] = []
        await super().prepare()

    async def misbehave(self, number: int, client: RawClient) -> None:
        async def send() -> None:
            burst = client.message(self.BODY) * self.BURST
            while True:
                await client.send(burst)
                self.work[number] += self.BURST
                await asyncio.sleep(self.size * self.BURST / self.TOTAL_MESSAGES_PER_SECOND)

        self.publishers.append(client)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(send())
            while True:
                await client.read_result()

    async def report(self) -> tuple[bool, str]:
        accepted = sum(client.accepted for client in self.publishers)
        rejected = sum(client.rejected for client in self.publishers)
        sent = f"{len(self.work)} clients sent {self.work.total():,} messages"
        return len(self.work) == self.size and accepted == 0, f"{sent}: {accepted} accepted, {rejected:,} rejected"


class FanOut(Neighbor):
    """One publisher whose messages go to `size` receivers. It sends a burst once the previous one has its results."""

    BODY = FILLER * 100
    BURST, BURST_INTERVAL = 2_000, 5

    async def prepare(self) -> None:
        self.publisher = await self.connect()
        await super().prepare()

    async def publish(self) -> None:
        request = self.publisher.broadcast(self.BODY)
        while True:
            await asyncio.gather(self.publisher.publish(request, self.BURST), asyncio.sleep(self.BURST_INTERVAL))

    async def report(self) -> tuple[bool, str]:
        reached = len(+self.work)
        results = f"{self.publisher.accepted:,} messages accepted, {self.publisher.rejected:,} rejected"
        return self.publisher.accepted > 0 and reached == self.size, f"{results}, {reached} receivers reached"


class SubscriberFanOut(FanOut):
    """The receivers are connections that read as fast as they can."""

    async def join(self, number: int) -> None:
        client = await self.connect()
        assert isinstance(client, RawSubscriber)
        await client.subscribe()
        self.clients[number] = client

    async def run(self) -> None:
        await asyncio.gather(self.publish(), super().run())

    async def misbehave(self, number: int, client: RawClient) -> None:
        assert isinstance(client, RawSubscriber)
        while True:
            self.work[number] += PAYLOAD_SIGN in await client.read_broadcasts()


class QueueFanOut(FanOut):
    """The receivers are queues without consumers."""

    async def connect_amqp(self) -> RawAmqp:
        client = await self.connect()
        assert isinstance(client, RawAmqp)
        return client

    async def join(self, number: int) -> None:
        client = await self.connect_amqp()
        await client.declare(f"copy{number}")
        await client.bind(f"copy{number}")
        client.socket.close()

    async def run(self) -> None:
        await self.publish()

    async def report(self) -> tuple[bool, str]:
        client = await self.connect_amqp()
        for number in range(self.size):
            self.work[number] = await client.declare(f"copy{number}")
        return await super().report()


class ReconnectStorm(Neighbor):
    """Clients that all connect at the same moment, look up the log and reset their connections."""

    WAVE_INTERVAL = 2

    async def misbehave(self, number: int, client: RawClient) -> None:
        loop = asyncio.get_running_loop()
        while True:
            client.socket.close()
            client = self.clients[number] = await self.connect()
            await client.look_up()
            self.work[number] += 1
            await asyncio.sleep(-loop.time() % self.WAVE_INTERVAL)

    async def report(self) -> tuple[bool, str]:
        return len(self.work) == self.size, f"{len(self.work)} clients reconnected {self.work.total():,} times"


async def main(protocol: str, name: str, size: int, host: str) -> None:
    kinds: dict[str, Callable[[type[RawClient], int, str], Neighbor]] = {
        "frozen-consumers": FrozenConsumers,
        "slow-uploads": SlowUploads,
        "offline-publishers": OfflinePublishers,
        "fan-out": QueueFanOut if protocol == "amqp" else SubscriberFanOut,
        "reconnect-storm": ReconnectStorm,
    }
    neighbor = kinds[name](RAW_CLIENTS[protocol], size, host)
    await neighbor.prepare()
    print("prepared")

    await asyncio.to_thread(input)
    running = asyncio.create_task(neighbor.run())
    await asyncio.to_thread(input)
    if running.done():
        running.result()
    running.cancel()

    has_worked, text = await neighbor.report()
    print(json.dumps({"has_worked": has_worked, "work": f"{text}; {neighbor.disconnects} connections failed"}))
    # The trial fails if one of its processes exits.
    await asyncio.to_thread(input)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4]))
