"""Scripts for the handshake, for closing, and for the errors that end a channel or a connection."""

from pika import frame
from pika.spec import Access, Basic, BasicProperties, Channel, Confirm, Connection, Queue, Tx

from client import Client, script
from frames import raw_frame


@script
def handshake(c: Client) -> None:
    c.connect()
    c.call(Connection.StartOk({}, "PLAIN", b"\0guest\0guest"), 0)
    c.handshake("AMQPLAIN", b"\x05LOGINS\0\0\0\x05guest\x08PASSWORDS\0\0\0\x05guest")
    c.send(Connection.UpdateSecret("guest", "renewal"), channel=0)
    c.close()
    c.connect(b"AMQP\0\0\x09\x02")
    c.connect(b"GET / HT")


@script
def rejected_handshakes(c: Client) -> None:
    c.handshake(response=b"\0guest\0wrong")
    c.handshake("CRAM-MD5")
    c.handshake(vhost="missing")
    for frame_max in [1000, 4096, 0, 1 << 20]:
        c.handshake(frame_max=frame_max)
    for channel_max in [0, 4000]:
        c.handshake(channel_max=channel_max)
    c.capabilities = {}
    c.handshake(response=b"\0guest\0wrong")


@script
def missed_heartbeats(c: Client) -> None:
    c.handshake(heartbeat=1)
    c.listen(1)


@script
def channels(c: Client) -> None:
    c.send(Channel.Open(), Channel.Flow(True), Access.Request(), Channel.Close(200, "", 0, 0), channel=2)
    c.send(Channel.Open(), Basic.Get(queue="missing"), Channel.Open(), channel=2)
    c.send(Channel.Flow(False), Channel.Open())
    c.send(Basic.Qos(), Channel.Close(200, "", 0, 0), channel=3)
    c.handshake(channel_max=10)
    c.send(Channel.Open(), channel=11)


@script
def unexpected_methods(c: Client) -> None:
    c.send(Basic.Qos(), Connection.Open("/"), channel=0)
    c.send(Connection.Open("/"), Queue.DeclareOk("q", 0, 0), Basic.GetEmpty())
    c.send(Basic.Qos(prefetch_size=1), Basic.Recover(requeue=False))
    c.publish("q", immediate=True)


@script
def malformed_frames(c: Client) -> None:
    publish = frame.Method(1, Basic.Publish(exchange="", routing_key="q")).marshal()
    header = frame.Header(1, 1, BasicProperties()).marshal()
    c.send_bytes("a heartbeat", raw_frame(8, 0, b""))
    c.send_bytes("a heartbeat on a channel", raw_frame(8, 1, b""))
    c.send_bytes("an unknown frame type", raw_frame(9, 1, b""))
    c.send_bytes("a wrong frame end", publish[:-1] + b"\0")
    c.send_bytes("an unknown method", raw_frame(1, 1, b"\0\x3c\0\xff"))
    c.send_bytes("a truncated method", raw_frame(1, 1, b"\0\x32\0\x0a\0"))
    c.send_bytes("a header without a method", header)
    c.send_bytes("a body without a header", publish + raw_frame(3, 1, b"m"))
    c.send_bytes("a method in place of a body", publish + header)
    c.send_bytes("a frame above frame_max", publish + header + raw_frame(3, 1, bytes(140_000)))


@script
def channel_modes(c: Client) -> None:
    c.send(Confirm.Select(), Confirm.Select(nowait=True), Tx.Select())
    c.confirms = False
    c.send(Tx.Commit(), Tx.Rollback(), Tx.Select(), Tx.Select(), Tx.Commit(), Confirm.Select())
