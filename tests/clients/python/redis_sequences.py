"""Sends seeded random sequences of commands to Flotilla and to a real Redis, and compares the replies.

Usage: redis_sequences.py REDIS_SERVER COUNT, with FLOTILLA_REDIS, a cluster without keys. FLOTILLA_SEED is the first of
COUNT seeds. Only an entry of ALLOWED excuses a difference, and each entry quotes a row of the manual.
With FLOTILLA_PEER=1, FLOTILLA_REDIS is a second Redis, which shows that no reply depends on chance.
"""

import os
import shlex
import socket
import sys
import time
from collections import namedtuple
from contextlib import closing, contextmanager, suppress
from itertools import groupby
from pathlib import Path

from redis_steps import BRIEF_MS, CONNECTIONS, GROUPS, STREAMS, STRINGS, draw
from testbed import WORK, Process, session

IS_PEER = "FLOTILLA_PEER" in os.environ
# Seconds in which a published message must arrive, and a key must go whose time is over.
SETTLE_TIMEOUT = 10
SHRINK_TIMEOUT = 120
# The run ends once it has shown this many kinds of difference.
KINDS_MAX = 10

# The first cell of the row in docs/reference/redis.md that documents each difference.
ALLOWED = {
    "set_on_stream": "`SET` on a stream, a queue or a topic",
    "claim_ties": "Order of entries with `CLAIM`",
    "mistakes": "Invalid commands",
    "no_key_text": "`XGROUP` on a missing key",
    "noack_settles": "`NOACK`",
    "subscribed_exec": "`EXEC` by a subscriber in RESP2",
    "empty_channel": "The pattern `*`",
}

Error = namedtuple("Error", "error")
Status = namedtuple("Status", "status")
Push = namedtuple("Push", "push")
Map = namedtuple("Map", "map")
# The protocols have three nulls.
Null = namedtuple("Null", "null")
# A TTL, a deadline or an idle time, of which each server has its own.
Time = namedtuple("Time", "time unit_ms")
TIME_UNITS = {"TTL": 1000, "EXPIRETIME": 1000, "PTTL": 1, "PEXPIRETIME": 1}


def items_of(frame):
    return frame.push if isinstance(frame, Push) else frame if isinstance(frame, list) else []


class Connection:
    """Speaks RESP itself, since a library would hide the types of replies."""

    def __init__(self, address):
        if address.startswith("/"):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(address)
        else:
            host, port = address.rsplit(":", 1)
            self.socket = socket.create_connection((host, int(port)))
        self.socket.settimeout(60)
        self.lines = self.socket.makefile("rb")
        self.messages = []
        self.has_star = False

    def close(self):
        self.lines.close()
        self.socket.close()

    def read(self):
        if not (line := self.lines.readline().decode("latin-1")):
            raise ConnectionError("the server has closed the connection")
        kind, text = line[0], line[1:-2]
        if kind == "_" or kind in "$*" and text == "-1":
            return Null(kind)
        if kind == "$":
            return self.lines.read(int(text) + 2)[:-2].decode("latin-1")
        if kind == "%":
            return Map([[self.read(), self.read()] for _ in range(int(text))])
        if kind in "*>":
            items = [self.read() for _ in range(int(text))]
            return items if kind == "*" else Push(items)
        return {"+": Status, "-": Error, ":": int}[kind](text)

    def send(self, *commands):
        """Returns the replies, and keeps the messages of channels. A PING, which every state permits, marks the end."""
        frame_of = lambda words: f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        self.socket.sendall("".join(map(frame_of, [*commands, ["PING", "end"]])).encode("latin-1"))
        replies = []
        while (frame := self.read()) not in ("end", ["pong", "end"]):
            is_message = items_of(frame)[:1] in (["message"], ["pmessage"], ["smessage"])
            (self.messages if is_message else replies).append(frame)
            if items_of(frame)[:2] in (["psubscribe", "*"], ["punsubscribe", "*"]) or frame == Status("RESET"):
                self.has_star = items_of(frame)[:1] == ["psubscribe"]
        return replies

    def leave_channels(self):
        """RESET does not wait for the other nodes, but the end of a later subscription does."""
        self.send(["RESET"], ["SUBSCRIBE", "last"], ["UNSUBSCRIBE"])

    def take_messages(self, count):
        """The patterns that match one message get it in any order."""
        deadline = time.monotonic() + SETTLE_TIMEOUT
        self.send()
        while len(self.messages) < count and time.monotonic() < deadline:
            time.sleep(0.001)
            self.send()
        messages, self.messages = self.messages, []
        by_payload = groupby(messages, lambda message: items_of(message)[-1])
        return [message for _, copies in by_payload for message in sorted(copies, key=items_of)]


def entries_of(reply):
    """Of an XREADGROUP of one key."""
    keys = reply.map if isinstance(reply, Map) else items_of(reply)
    return keys[0][1] if keys else []


def normalize(words, reply):
    """Marks the times in a reply, and sorts what has no order."""
    verb = words[0]
    if verb in TIME_UNITS and isinstance(reply, int) and reply >= 0:
        return Time(reply, TIME_UNITS[verb])
    if verb == "HELLO" and not isinstance(reply, Error):
        return type(reply).__name__
    if verb in ("XREADGROUP", "XPENDING"):
        for entry in entries_of(reply) if verb == "XREADGROUP" else items_of(reply):
            entry[2:3] = [Time(idle, 1) for idle in entry[2:3]]
    if isinstance(reply, list) and (verb == "KEYS" or verb == "PUBSUB" and words[1].endswith("CHANNELS")):
        reply.sort()
    if isinstance(reply, list) and verb == "SCAN":
        reply[1].sort()
    return reply


def normalize_all(commands, replies):
    first, last = commands[0], replies[-1] if replies else None
    if first[0].endswith("UNSUBSCRIBE") and len(first) == 1 and len(replies) > 1:
        confirmations = [items_of(reply) for reply in replies]
        for confirmation, name in zip(confirmations, sorted(one[1] for one in confirmations)):
            confirmation[1] = name
    if first == ["MULTI"] and isinstance(last, list):
        return replies[:-1] + [normalize_all(commands[1:-1], last)]
    if first == ["MULTI"] or len(commands) != len(replies):
        return replies
    return [normalize(words, reply) for words, reply in zip(commands, replies)]


class Server:
    """A sequence's connections, each to another node, and one more that looks at the keys."""

    def __init__(self, addresses, is_redis):
        self.is_redis = is_redis
        self.addresses = [addresses[index % len(addresses)] for index in range(CONNECTIONS)]
        self.connections = [Connection(address) for address in self.addresses]
        self.observer = Connection(addresses[-1])

    def close(self):
        for connection in [*self.connections, self.observer]:
            # `compare` has reported a broken connection.
            with closing(connection), suppress(OSError):
                connection.leave_channels()
                connection.send(["DEL", *STRINGS, *STREAMS])

    def ask(self, *words):
        return self.observer.send(words)[0]

    def take(self, step, commands):
        connection = self.connections[step.connection]
        replies = normalize_all(commands, connection.send(*commands))
        first = commands[0]
        if first == ["RESET"]:
            connection.leave_channels()
        if any(words[0] == "PUBLISH" for words in commands):
            # A message that is still on its way would reach a later subscription. This follows it on the links.
            with closing(Connection(self.addresses[step.connection])) as beside:
                beside.leave_channels()
        if first[0] == "XREADGROUP" and "claim_ties" in ALLOWED:
            self.deliver_in_order(first, [entry[0] for entry in entries_of(replies[0])])
        if "NOACK" in first and first[-1] == ">" and self.is_redis and "noack_settles" in ALLOWED:
            self.settle_new(first, replies[0])
        if first[0] in ("SET", "PEXPIRE") and str(BRIEF_MS) in first:
            self.await_expiry(first[1])
        return replies

    def deliver_in_order(self, words, ids):
        """Entries of one read are equally idle. The next CLAIM takes them by id here, and as they came in Redis."""
        ordered = sorted(ids, key=lambda id: int(id.partition("-")[0]))
        if ids != ordered:
            self.ask("XCLAIM", words[-2], words[2], words[3], "0", *ordered, "JUSTID")

    def settle_new(self, words, reply):
        """Acknowledges what a read with NOACK has not claimed. In Redis that matters only if it was pending before."""
        if ids := [entry[0] for entry in entries_of(reply) if entry[3:] in ([], [0])]:
            self.ask("XACK", words[-2], words[2], *ids)

    def await_expiry(self, key):
        deadline = time.monotonic() + SETTLE_TIMEOUT
        while time.monotonic() < deadline:
            left_ms = self.ask("PTTL", key)
            is_brief = isinstance(left_ms, int) and left_ms != -1 and left_ms < 1000
            if not (is_brief and self.ask("EXISTS", key)):
                return
            time.sleep(0.01)

    def look(self, keys):
        commands = [[verb, key] for key in keys for verb in ("TYPE", "GET", "PTTL")]
        commands += [["XRANGE", key, "-", "+"] for key in keys]
        commands += [["XPENDING", key, group, "-", "+", "1000"] for key in keys for group in GROUPS]
        replies = normalize_all(commands, self.observer.send(*commands))
        return {" ".join(words): reply for words, reply in zip(commands, replies)}


def sparing_streams(real, commands):
    """The commands that give on Redis what these give on Flotilla, or None. With GET, Redis too refuses a stream."""
    has_nx = lambda words: words[0] == "SET" and "NX" in map(str.upper, words[3:])
    replaces = lambda words: len(words) > 2 and words[0] in ("SET", "SETEX", "PSETEX") and not has_nx(words)
    if not any(replaces(words) and real.ask("TYPE", words[1]) == Status("stream") for words in commands):
        return commands
    words, *further = commands
    return None if further or words[0] != "SET" else [[*words[:3], "GET", *words[3:]]]


def is_other_refusal(theirs, ours):
    """Whether Flotilla names a mistake, where Redis names another or finds nothing to do."""
    if not isinstance(ours, Error):
        return False
    if ours.error.startswith("ERR Invalid condition"):
        return theirs == 0 or theirs == Error("ERR Key should be of string type if conditions are specified")
    if ours.error.startswith("ERR Invalid stream ID"):
        return isinstance(theirs, list) and all(result == -1 for result in theirs)
    return ours.error.startswith("WRONGTYPE") and isinstance(theirs, Error) and theirs.error.startswith("ERR")


def is_reworded(theirs, ours):
    if not (isinstance(theirs, Error) and isinstance(ours, Error)):
        return False
    if ours.error.startswith("ERR Can't execute 'exec'") and "subscribed_exec" in ALLOWED:
        return theirs.error == ours.error.replace("ERR", "EXECABORT Transaction discarded because of:", 1)
    no_key = "ERR The XGROUP subcommand requires the key to exist. "
    return theirs.error.startswith(no_key) and ours.error.startswith(no_key) and "no_key_text" in ALLOWED


def agree(theirs, ours, tolerance_ms):
    if is_other_refusal(theirs, ours) and "mistakes" in ALLOWED or is_reworded(theirs, ours):
        return True
    if type(theirs) is not type(ours):
        return False
    if isinstance(theirs, Time):
        return abs(theirs.time - ours.time) <= 1 + tolerance_ms / theirs.unit_ms
    if isinstance(theirs, list | tuple):
        return len(theirs) == len(ours) and all(agree(one, other, tolerance_ms) for one, other in zip(theirs, ours))
    return theirs == ours


def meets_star(real, commands):
    """Whether the pattern `*` meets the channel with the empty name."""
    publishes = any(words[:2] == ["PUBLISH", ""] for words in commands)
    if publishes and any(connection.has_star for connection in real.connections):
        return True
    lists = commands[0][0] == "PUBSUB" and commands[0][1].endswith("CHANNELS") and commands[0][2:] == ["*"]
    return lists and "" in real.ask(*commands[0][:2])


def results(real, flotilla, step, start_ms):
    """What a step gives on both servers, and leaves in its keys: the subject, Redis' result, and Flotilla's."""
    commands = [[word if isinstance(word, str) else word.at(start_ms) for word in words] for words in step.commands]
    spared = sparing_streams(real, commands) if "set_on_stream" in ALLOWED else commands
    if spared is None or "empty_channel" in ALLOWED and meets_star(real, commands):
        return
    time.sleep(0.002)  # The deliveries of two steps must not share a time.
    yield "the reply", real.take(step, spared), flotilla.take(step, spared if IS_PEER else commands)

    for index, (theirs, ours) in enumerate(zip(real.connections, flotilla.connections)):
        messages = theirs.take_messages(0)
        yield f"the messages of {index}", messages, ours.take_messages(len(messages))
    keys = [key for key in STRINGS + STREAMS if any(key in words for words in commands)]
    if keys:
        theirs, ours = real.look(keys), flotilla.look(keys)
        yield from ((f"then {subject}", theirs[subject], ours[subject]) for subject in theirs)


Failure = namedtuple("Failure", "steps kind text")


def compare(addresses, steps):
    """The first difference, with the steps up to it; or None."""
    start_ms, slowest_ms = int(time.time() * 1000), 0
    with closing(Server(addresses[0], True)) as real, closing(Server(addresses[1], IS_PEER)) as flotilla:
        for count, step in enumerate(steps, 1):
            began, verb = time.monotonic(), step.commands[0][0]
            try:
                for subject, theirs, ours in results(real, flotilla, step, start_ms):
                    # A time is set in one step and read in another, and in each the servers take turns.
                    slowest_ms = max(slowest_ms, (time.monotonic() - began) * 1000)
                    if not agree(theirs, ours, 100 + 2 * slowest_ms):
                        kind = (verb, subject.split()[1])
                        return Failure(steps[:count], kind, f"{subject}: Redis {theirs}, Flotilla {ours}")
            except OSError as error:
                return Failure(steps[:count], (verb, "error"), repr(error))
    return None


def shrink(addresses, failure):
    """Leaves out the steps without which the same kind of result still differs."""
    deadline, length = time.monotonic() + SHRINK_TIMEOUT, len(failure.steps)
    while length > 1:
        length = (length + 1) // 2
        for start in reversed(range(0, len(failure.steps) - 1, length)):
            *before, last = failure.steps
            if time.monotonic() < deadline and start < len(before):
                shorter = compare(addresses, [*before[:start], *before[start + length:], last])
                failure = shorter if shorter and shorter.kind == failure.kind else failure
    return failure


def show(failure):
    for connection, commands in failure.steps:
        print(f"  {connection}:", "; ".join(shlex.join(ascii(str(word))[1:-1] for word in words) for words in commands))
    print(f"  => {failure.text}", flush=True)


@contextmanager
def redis_server(program):
    with session(is_verbose=False):
        path = WORK / "socket"
        Process("redis", [program, "--port", 0, "--unixsocket", path, "--save", ""]).await_output("Ready to accept")
        yield str(path)


def undocumented():
    manual = (Path(__file__).parents[3] / "docs/reference/redis.md").read_text()
    return [f"docs/reference/redis.md has no row {row!r}" for row in ALLOWED.values() if f"\n| {row} |" not in manual]


def main():
    first, count, start = int(os.environ.get("FLOTILLA_SEED", "1")), int(sys.argv[2]), time.monotonic()
    nodes = os.environ["FLOTILLA_REDIS"].split(",")
    with closing(Connection(nodes[0])) as connection:
        assert connection.send(["DBSIZE"]) == [0], "the cluster must have no keys"

    kinds = set()
    with redis_server(sys.argv[1]) as real:
        for seed in range(first, first + count):
            addresses = [[real], nodes[seed % len(nodes):] + nodes[:seed % len(nodes)]]
            if not (failure := compare(addresses, draw(seed))):
                continue
            print(f"FAIL redis-sequences: FLOTILLA_SEED={seed}, step {len(failure.steps)}: {failure.text}", flush=True)
            if failure.kind not in kinds:
                kinds.add(failure.kind)
                show(shrink(addresses, failure))
            if len(kinds) == KINDS_MAX:
                break

    for line in (missing := undocumented()):
        print(f"FAIL redis-sequences: {line}")
    if kinds or missing:
        sys.exit(1)
    print(f"ok redis-sequences - same-replies {count} {time.monotonic() - start:.1f}")


if __name__ == "__main__":
    main()
