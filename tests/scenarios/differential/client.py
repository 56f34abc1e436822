"""An AMQP client on a raw socket, which records each request of a script with the server's responses.

A script has the same steps on every server: after an error, the next request opens a new channel or connection.
Deliveries and cancellations can overtake responses, so only `listen` records them.
"""

import socket
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from pika import frame
from pika.spec import Basic, BasicProperties, Channel, Confirm, Connection, Queue

from frames import raw_frame, show_content, show_method

# RabbitMQ waits 3 seconds before it rejects a handshake.
RESPONSE_TIMEOUT_S = 8
# How long a server must stay silent before the client concludes that nothing more will come.
QUIET_S = 0.5
FRAME_MAX = 131_072
CAPABILITIES = {"consumer_cancel_notify": True, "authentication_failure_close": True}
HEADER = b"AMQP\0\0\x09\x01"
CLOSED, SILENT = "the server closes the socket", "silence"
# A request without an effect. Its response shows that the server has accepted the requests before it.
BARRIER = frame.Method(1, Channel.Flow(True)).marshal()


@dataclass
class Step:
    request: str
    responses: list[str] = field(default_factory=list)


class Client:
    def __init__(self, address: str, vhost: str, steps: list[Step]) -> None:
        self.address, self.vhost, self.steps = address, vhost, steps
        self.socket: socket.socket | None = None
        self.has_channel = False
        # Whether a new channel uses confirms, which make `publish` wait until the message is in its queues.
        self.confirms = True
        self.capabilities = CAPABILITIES
        self.pushed: list[str] = []
        self.properties = BasicProperties()

    def another(self) -> "Client":
        return Client(self.address, self.vhost, self.steps)

    def connect(self, header: bytes = HEADER) -> None:
        self.drop()
        host, port = self.address.split(":")
        self.socket = socket.create_connection((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = b""
        self.exchange_bytes(f"header {header!r}", header)

    def drop(self) -> None:
        if self.socket:
            self.socket.close()
        self.socket, self.has_channel = None, False

    def handshake(self, mechanism: str = "PLAIN", response: bytes = b"\0guest\0guest", vhost: str = "",
                  **limits: int) -> None:
        """Records one step with the last response."""
        start = len(self.steps)
        self.connect()
        self.call(Connection.StartOk({"capabilities": self.capabilities}, mechanism, response), 0)
        if self.socket:
            tune = Connection.TuneOk(**{"channel_max": 2047, "frame_max": FRAME_MAX} | limits)
            self.write(frame.Method(0, tune).marshal())
            self.call(Connection.Open(vhost or self.vhost), 0)
        self.steps[start:] = [Step(f"handshake {mechanism} {response!r} {vhost}{limits or ''}".strip(),
                                   self.steps[-1].responses)]

    def prepare(self) -> None:
        """Opens the connection and channel 1 if they are closed, without recording it."""
        start = len(self.steps)
        if not self.socket:
            self.handshake()
        if not self.has_channel:
            self.has_channel = isinstance(self.call(Channel.Open(), 1), Channel.OpenOk)
            assert self.has_channel, self.steps[start:]
            if self.confirms:
                self.call(Confirm.Select(), 1)
        del self.steps[start:]

    def write(self, encoded: bytes) -> None:
        assert self.socket, f"the connection has ended: {self.steps[-1]}"
        self.socket.sendall(encoded)

    def read_frame(self, timeout_s: float) -> Any:
        """The next frame except heartbeats. Raises `TimeoutError` or `ConnectionError`."""
        assert self.socket
        self.socket.settimeout(timeout_s)
        while True:
            used, decoded = frame.decode_frame(self.input)
            self.input = self.input[used:]
            if decoded is None:
                if not (more := self.socket.recv(FRAME_MAX)):
                    raise ConnectionError
                self.input += more
            elif not isinstance(decoded, frame.Heartbeat):
                return decoded

    def read(self, timeout_s: float = RESPONSE_TIMEOUT_S) -> tuple[Any, str]:
        """The next method, if there is one, and its text with the content. Answers the server's close."""
        try:
            first = self.read_frame(timeout_s)
        except TimeoutError:
            return None, SILENT
        except ConnectionError:
            self.drop()
            return None, CLOSED
        if isinstance(first, frame.ProtocolHeader):
            return None, f"header {first.marshal()!r}; {self.read()[1]}"

        method, text = first.method, show_method(first.method)
        if first.channel_number > 1:
            text += f" on channel {first.channel_number}"
        if isinstance(method, (Basic.Deliver, Basic.GetOk, Basic.Return)):
            header = self.read_frame(RESPONSE_TIMEOUT_S)
            body: list[bytes] = []
            while sum(len(part) for part in body) < header.body_size:
                body.append(self.read_frame(RESPONSE_TIMEOUT_S).fragment)
            self.properties = header.properties
            text += " " + show_content(header.properties, body)
        if isinstance(method, Channel.Close):
            self.write(frame.Method(first.channel_number, Channel.CloseOk()).marshal())
        if isinstance(method, (Channel.Close, Channel.CloseOk)) and first.channel_number == 1:
            self.has_channel = False
        if isinstance(method, Connection.Close):
            self.write(frame.Method(0, Connection.CloseOk()).marshal())
            text += f"; {self.read()[1]}"
            self.drop()
        if isinstance(method, Connection.CloseOk):
            text += f"; {self.read(QUIET_S)[1]}"
            self.drop()
        return method, text.strip()

    def exchange_bytes(self, request: str, encoded: bytes, barrier: bool = False) -> Any:
        """Records a step that ends with the first response other than `basic.return`. Returns that response."""
        step = Step(request)
        self.steps.append(step)
        self.write(encoded + BARRIER * barrier)
        while True:
            method, text = self.read()
            if isinstance(method, (Basic.Deliver, Basic.Cancel)):
                self.pushed.append(text)
                continue
            if not (barrier and isinstance(method, Channel.FlowOk)):
                step.responses.append(text)
            if not isinstance(method, Basic.Return):
                return method

    def call(self, method: Any, channel: int) -> Any:
        is_answered = method.synchronous or isinstance(method, (Connection.StartOk, Connection.UpdateSecret))
        barrier = not is_answered or getattr(method, "nowait", False)
        request = show_method(method) + f" on channel {channel}" * (channel > 1)
        return self.exchange_bytes(request, frame.Method(channel, method).marshal(), barrier)

    def send(self, *methods: Any, channel: int = 1) -> Any:
        """Sends each method as a step. Returns the last response."""
        for method in methods:
            self.prepare()
            response = self.call(method, channel)
        return response

    def send_bytes(self, request: str, encoded: bytes) -> None:
        self.prepare()
        self.exchange_bytes(request, encoded, barrier=True)

    def publish(self, key: str, *bodies: bytes, exchange: str = "", mandatory: bool = False, immediate: bool = False,
                **properties: Any) -> None:
        method, present = Basic.Publish(0, exchange, key, mandatory, immediate), BasicProperties(**properties)
        for body in bodies or [b"m"]:
            self.prepare()
            encoded = frame.Method(1, method).marshal() + frame.Header(1, len(body), present).marshal()
            encoded += b"".join(raw_frame(3, 1, body[at:at + 4000]) for at in range(0, len(body), 4000))
            self.exchange_bytes(f"{show_method(method)} {show_content(present, [body])}", encoded, not self.confirms)

    def listen(self, expected: int = 0) -> None:
        """Waits for the expected number of deliveries and cancellations, and records them with any that follow."""
        while self.socket:
            _, text = self.read(RESPONSE_TIMEOUT_S if len(self.pushed) < expected else QUIET_S)
            if text == SILENT:
                break
            self.pushed.append(text)
        self.steps.append(Step("listen", self.pushed))
        self.pushed = []

    def note(self, subject: str, observation: Any) -> None:
        self.steps.append(Step(subject, [str(observation)]))

    def declare(self, *queues: str, **arguments: Any) -> None:
        """Declares durable queues. `max_length=1` stands for the argument `x-max-length`."""
        table = {"x-" + name.replace("_", "-"): value for name, value in arguments.items()}
        self.send(*(Queue.Declare(queue=queue, durable=True, arguments=table) for queue in queues))

    def consume(self, queue: str, tag: str = "c", **options: Any) -> None:
        self.send(Basic.Consume(queue=queue, consumer_tag=tag, **options))

    def get(self, *queues: str, no_ack: bool = False) -> None:
        self.send(*(Basic.Get(queue=queue, no_ack=no_ack) for queue in queues))

    def count(self, *queues: str) -> None:
        """Records the numbers of messages and consumers, after a pause for the queues' work in the background."""
        time.sleep(QUIET_S)
        self.send(*(Queue.Declare(queue=queue, passive=True) for queue in queues))

    def close_channel(self) -> None:
        self.send(Channel.Close(200, "", 0, 0))

    def close(self) -> None:
        self.send(Connection.Close(200, "", 0, 0), channel=0)


scripts: dict[str, Callable[[Client], None]] = {}


def script(function: Callable[[Client], None]) -> None:
    scripts[function.__name__] = function


def script_for_each_queue_type(function: Callable[[Client, str], None]) -> None:
    scripts[f"{function.__name__}_classic"] = lambda client: function(client, "classic")
    scripts[f"{function.__name__}_quorum"] = lambda client: function(client, "quorum")
