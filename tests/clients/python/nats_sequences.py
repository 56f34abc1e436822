"""Sends seeded random sequences of JetStream requests to Flotilla and to a real nats-server, and compares the results.

Usage: nats_sequences.py NATS_SERVER COUNT, with FLOTILLA_NATS. FLOTILLA_SEED is the first of COUNT seeds.
With a second nats-server at FLOTILLA_NATS and FLOTILLA_PEER=1, the program must find no difference at all.
Only an entry of ALLOWED excuses a difference, and each entry quotes a row of docs/nats.md.
"""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections import defaultdict, namedtuple
from contextlib import closing, contextmanager
from fnmatch import fnmatchcase
from pathlib import Path

STEPS = 60
# Seconds for which the results may differ after a step, since both servers deliver in the background.
SETTLE_TIMEOUT = 10
SHRINK_TIMEOUT = 120
HOUR = 3600 * 10**9
IS_PEER = "FLOTILLA_PEER" in os.environ

SUBJECTS = ["s.a.x", "s.a.y", "s.b.x", "s.c"]
FILTERS = ["s.a.x", "s.c", "s.a.*", "s.*.x", "s.b.>", "s.>"]
CONSUMERS = ["A", "B", "C"]
POLICIES = ["all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"]
NAK_BRIEFLY = '-NAK {"delay": 20000000}'
ACKS = ["+ACK", "", "-NAK", "-NAK", NAK_BRIEFLY, "-NAK 1h", "+WPI", "+TERM", "+TERM reason", "+NXT"]

# A row of the manual's differences: its first cell, the results that it covers, and what still holds for them.
Allowed = namedtuple("Allowed", "row path holds", defaults=(None, None))
ALLOWED = {
    "stream_bytes": Allowed("a stream's bytes", "/stream/bytes", lambda theirs, ours: (theirs == 0) == (ours == 0)),
    "filtered_num_pending": Allowed(
        "`num_pending` of a consumer with a filter", "/received/*/filtered_pending",
        lambda theirs, ours: theirs and ours and theirs < ours,
    ),
    # `Server.ack` sends such a -NAK to Flotilla alone, where it must change nothing.
    "stale_nak": Allowed("a `-NAK`"),
    "first_ack_floor": Allowed(
        "`ack_floor` before the first acknowledgement", "/consumers/*/ack_floor",
        lambda theirs, ours: theirs and ours and theirs["stream_seq"] == ours["consumer_seq"] == 0,
    ),
    "short_pull": Allowed(
        "a pull with `no_wait` that gets too few messages", "/received/pull.*/[1-9]",
        lambda theirs, ours: statuses(theirs, ours) == ["404 No Messages", "408 Request Timeout"],
    ),
    "deleted_consumer": Allowed(
        "a pull of a deleted consumer", "/received/pull.*/0",
        lambda theirs, ours: statuses(theirs, ours) == ["503", "409 Consumer Deleted"],
    ),
    "no_responders": Allowed(
        "headers of a status", "/received/pull.*/0",
        lambda theirs, ours: statuses(theirs, ours) == ["503", "503"] and ours["headers"].startswith("Nats-Subject: "),
    ),
    # After these the servers would go different ways, so `Server` avoids them where it names the entry.
    "progress_after_nak": Allowed('"in progress" after a `-NAK`'),
    "nak_order": Allowed("messages that are due again"),
    "future_start": Allowed("an `opt_start_seq` beyond the stream's end"),
    "new_filter": Allowed("a consumer's new filter"),
    "limit_without_acks": Allowed("`max_ack_pending` without acknowledgements"),
    "no_wait_at_limit": Allowed("a pull with `no_wait` at `max_ack_pending`"),
}


def statuses(*messages):
    return [message and message["status"] for message in messages]


def avoids(entry):
    return entry in ALLOWED and not IS_PEER


def some(rng, share, **choices):
    """Each field with the probability `share`, and one of its values."""
    return {field: rng.choice(values) for field, values in choices.items() if rng.random() < share}


def draw_consumer(rng, name):
    config = {"deliver_policy": rng.choice(POLICIES), "ack_policy": rng.choice(["explicit"] * 3 + ["all", "none"])}
    if config["deliver_policy"] == "by_start_sequence":
        config["opt_start_seq"] = rng.randint(1, 12)
    if config["deliver_policy"] == "by_start_time":
        config["opt_start_time"] = rng.randint(1, 12)  # The time of this message, which each server has its own of.
    if rng.random() < 0.15:
        config["filter_subjects"] = rng.sample(SUBJECTS, 2)
    elif rng.random() < 0.5 or config["deliver_policy"] == "last_per_subject":
        config["filter_subject"] = rng.choice(FILTERS)

    if config["ack_policy"] != "none":
        config |= {"ack_wait": HOUR} | some(rng, 0.3, max_ack_pending=[1, 2, 4], max_deliver=[1, 2, 3])
    is_durable = rng.random() < (0.3 if config["ack_policy"] == "none" else 0.8)
    config |= {"durable_name": name} if is_durable else {"inactive_threshold": HOUR}
    return config | some(rng, 0.4, deliver_subject=[f"push.{name}.1"]) | some(rng, 0.1, headers_only=[True])


def draw_update(rng, name):
    changes = {
        "filter_subject": FILTERS, "max_ack_pending": [1, 3, 100], "max_deliver": [2, 5], "ack_wait": [2 * HOUR],
        "description": ["changed"], "deliver_subject": [f"push.{name}.1", f"push.{name}.2"], "ack_policy": ["all"],
    }
    field = rng.choice(list(changes))
    return {field: rng.choice(changes[field])}


def draw_publish(rng):
    headers = {"Nats-Msg-Id": "123", "Nats-Expected-Last-Sequence": "058", "Nats-Expected-Last-Subject-Sequence": "003"}
    return ["publish", rng.choice(SUBJECTS), some(rng, 0.07, **headers)]


def draw_step(rng):
    name, sequence = rng.choice(CONSUMERS), rng.randint(1, 15)
    get = [{"seq": sequence}, {"last_by_subj": rng.choice(FILTERS)}, {"seq": sequence, "next_by_subj": rng.choice(FILTERS)}]
    purge = some(rng, 0.6, filter=FILTERS) | rng.choice([{}, {"keep": 2}, {"seq": sequence}])
    weighted = [
        (20, draw_publish(rng)),
        (18, ["pull", name, {"batch": rng.randint(1, 4)} | some(rng, 0.7, no_wait=[True])]),
        (28, ["ack", name, rng.choice([0, 0, 0, 1, 1, 2, 4]), rng.choice(ACKS), rng.random() < 0.7]),
        (4, ["create", name, draw_consumer(rng, name)]),
        (8, ["update", name, draw_update(rng, name)]),
        (2, ["api", f"CONSUMER.DELETE.S.{name}", None]),
        (5, ["toggle", f"push.{name}.{rng.choice('112')}"]),
        (2, ["toggle", rng.choice(["s.>", "s.*.x", "push.>"])]),
        (3, ["api", "STREAM.MSG.GET.S", rng.choice(get)]),
        (2, ["api", "STREAM.MSG.DELETE.S", {"seq": sequence, "no_erase": True}]),
        (1, ["api", "STREAM.PURGE.S", purge]),
    ]
    return rng.choices([step for _, step in weighted], [weight for weight, _ in weighted])[0]


def draw(seed):
    """A step names a method of `Server` and its arguments. Any step may follow any, so a sequence can be shrunk."""
    rng = random.Random(seed)
    config = some(rng, 0.2, retention=["interest", "workqueue"], max_msgs=[4, 8], max_msgs_per_subject=[1, 2], discard=["new"])
    steps = [["api", "STREAM.CREATE.S", {"name": "S", "subjects": ["s.>"]} | config]]
    steps += [draw_publish(rng) for _ in range(rng.randint(0, 10))]
    for name in CONSUMERS:
        steps += [["create", name, draw_consumer(rng, name)], ["toggle", f"push.{name}.1"]]
    return steps + [draw_step(rng) for _ in range(STEPS - len(steps))]


def pick(source, fields):
    """NATS' clients take an absent field for its zero value."""
    return {field: source.get(field) or 0 for field in fields.split()}


def sequence_of(reply):
    return int(reply.split(".")[5])


class Server:
    """One connection, which sends steps and keeps all that arrives."""

    def __init__(self, address, is_flotilla):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.lines = self.socket.makefile("rb")
        self.is_flotilla = is_flotilla
        self.received = {}  # by subscription
        self.deliveries = defaultdict(list)  # the reply subjects, by consumer
        self.released = defaultdict(set)  # the sequences whose last answer is a -NAK, by consumer
        self.subscribed = set()
        self.configs = {}
        self.times = {}
        self.responses = {}
        self.steps = 0
        self.lines.readline()
        self.send('CONNECT {"verbose": false, "headers": true, "no_responders": true, "protocol": 1}')
        self.send("SUB _INBOX.* response")

    def close(self):
        self.api("STREAM.DELETE.S", None)
        self.lines.close()
        self.socket.close()

    def send(self, line):
        self.socket.sendall(f"{line}\r\n".encode())

    def send_message(self, subject, reply, body, headers=None):
        if not headers:
            return self.send(f"PUB {subject} {reply} {len(body)}\r\n{body}")
        head = "NATS/1.0\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "\r\n"
        return self.send(f"HPUB {subject} {reply} {len(head)} {len(head) + len(body)}\r\n{head}{body}")

    def read(self):
        verb, *words = self.lines.readline().decode().split()
        if verb == "PING":
            self.send("PONG")
        assert verb != "-ERR", words
        if verb not in ("MSG", "HMSG"):
            return

        data = self.lines.read(int(words.pop()) + 2)[:-2].decode()
        head_length = int(words.pop()) if verb == "HMSG" else 0
        subject, subscription, reply = (words + [""])[:3]
        status, *headers = data[:head_length].strip().removeprefix("NATS/1.0").split("\r\n")
        message = {"subject": subject, "status": status.strip(), "headers": " ".join(sorted(headers)), "body": data[head_length:]}
        if subscription == "response":
            self.responses[subject] = message
            return

        if reply.startswith("$JS.ACK."):
            name, count, stream_seq, consumer_seq, _, pending = reply.split(".")[3:]
            has_filter = any(field.startswith("filter") for field in self.configs[name])
            message |= {"delivery": int(count), "stream_seq": int(stream_seq), "consumer_seq": int(consumer_seq)}
            message["filtered_pending" if has_filter else "pending"] = int(pending)
            if subscription == "push.>":
                subscription += name  # Two consumers push in any order.
            else:
                self.deliveries[name].append(reply)
                self.released[name].discard(int(stream_seq))
        self.received.setdefault(subscription, []).append(message)

    def request(self, subject, body="", headers=None):
        inbox = f"_INBOX.{uuid.uuid4().hex}"
        self.send_message(subject, inbox, body, headers)
        while inbox not in self.responses:
            self.read()
        message = self.responses.pop(inbox)
        response = json.loads(message["body"]) if message["body"] else {"status": message["status"]}
        return {"error": pick(response["error"], "code err_code")} if "error" in response else response

    def call(self, request, body=None):
        return self.request(f"$JS.API.{request}", "" if body is None else json.dumps(body))

    def publish(self, subject, headers):
        time.sleep(0.002)  # Messages of one ms may share a time.
        return self.request(subject, f"step {self.steps}", headers)

    def api(self, request, body):
        response = self.call(request, body)
        if request.startswith("CONSUMER.DELETE.") and "error" not in response:
            self.deliveries.pop(request[-1], None)
            self.released.pop(request[-1], None)
        return pick(response, "error success purged") | pick(response.get("message", {}), "subject seq data")

    def create(self, name, config, action="create"):
        if isinstance(config.get("opt_start_time"), int):
            config = config | {"opt_start_time": self.times.get(config["opt_start_time"], "2001-01-01T00:00:00Z")}
        end = max(self.times, default=0) + 1
        if config.get("opt_start_seq", 0) > end and avoids("future_start"):
            config = config | {"opt_start_seq": end}
        is_push_without_acks = "deliver_subject" in config and config.get("ack_policy", "none") == "none"
        if is_push_without_acks and "max_ack_pending" in config and avoids("limit_without_acks"):
            return None

        # A delivery may overtake the response.
        previous, self.configs[name] = self.configs.get(name, {}), config
        response = self.call(f"CONSUMER.CREATE.S.{name}", {"stream_name": "S", "config": config | {"name": name}, "action": action})
        if "error" in response:
            self.configs[name] = previous
        return pick(response, "error name")

    def update(self, name, changes):
        config = self.configs.get(name, {})
        delivered = max(map(sequence_of, self.deliveries[name]), default=0)
        may_have_passed = config.get("filter_subject", "s.>") != "s.>" and delivered < max(self.times, default=0)
        if may_have_passed and "filter_subject" in changes and avoids("new_filter"):
            return None
        return self.create(name, config | changes, "update")

    def new_inbox(self):
        inbox = f"pull.{self.steps}"
        self.toggle(inbox)
        return inbox

    def pull(self, name, body):
        if self.configs.get(name, {}).get("max_ack_pending", STEPS) < STEPS and avoids("no_wait_at_limit"):
            body = {"batch": body["batch"]}
        self.send_message(f"$JS.API.CONSUMER.MSG.NEXT.S.{name}", self.new_inbox(), json.dumps(body))

    def ack(self, name, age, body, is_confirmed):
        """Answers the delivery that lies `age` before the consumer's last."""
        deliveries = self.deliveries[name]
        if not deliveries or self.configs[name]["ack_policy"] == "none":
            return None
        subject, *later = deliveries[-1 - age % len(deliveries):]
        sequence, released = sequence_of(subject), self.released[name]
        is_stale = sequence in map(sequence_of, later)
        is_nak = body.startswith("-NAK")
        if body == "+WPI" and sequence in released and avoids("progress_after_nak"):
            return None
        if is_nak and sequence < max(released, default=0) and avoids("nak_order"):
            return None
        if is_nak and not is_stale:
            released.add(sequence)
        elif not is_nak and body != "+WPI":
            released.discard(sequence)
        if is_stale and is_nak and not self.is_flotilla:
            body = "+WPI"

        if body == "+NXT":
            return self.send_message(subject, self.new_inbox(), body)
        if is_confirmed:
            response = self.request(subject, body)
        else:
            self.send_message(subject, "", body)
            # A confirmed "in progress" is the barrier behind it. Behind a -NAK, that would race with the redelivery.
            response = None if is_nak else self.request(subject, "+WPI")
        if body == NAK_BRIEFLY:
            time.sleep(0.2)  # No request shows that a delay is over.
        return response

    def toggle(self, subject):
        self.send(f"UNSUB {subject}" if subject in self.subscribed else f"SUB {subject} {subject}")
        self.subscribed ^= {subject}
        self.received.setdefault(subject, [])

    def take(self, step):
        self.steps += 1
        return getattr(self, step[0])(*step[1:])

    def consumer(self, name):
        info = self.call(f"CONSUMER.INFO.S.{name}")
        if "error" in info:
            return info
        fields = "deliver_policy ack_policy ack_wait max_deliver max_ack_pending max_waiting filter_subject deliver_subject"
        return pick(info, "num_pending num_ack_pending num_redelivered num_waiting push_bound") | {
            "delivered": pick(info["delivered"], "consumer_seq stream_seq"),
            "ack_floor": pick(info["ack_floor"], "consumer_seq stream_seq"),
            "config": pick(info["config"], fields),
        }

    def look(self):
        consumers = {name: self.consumer(name) for name in self.configs}
        # Asked for the details of a new stream, nats-server lists the sequence 0 as deleted.
        state = self.call("STREAM.INFO.S", {"deleted_details": bool(self.times), "subjects_filter": ">"})["state"]
        if state["messages"]:
            self.times.setdefault(state["last_seq"], state["last_ts"])
        stream = pick(state, "messages bytes first_seq last_seq num_deleted deleted num_subjects subjects consumer_count")
        received = {name: dict(enumerate(messages)) for name, messages in self.received.items()}
        return {"received": received, "consumers": consumers, "stream": stream}


def differences(theirs, ours, path=""):
    """One line for each result that differs, unless ALLOWED covers it."""
    entries = [entry for entry in ALLOWED.values() if entry.path and fnmatchcase(path, entry.path)]
    if theirs == ours or not IS_PEER and any(entry.holds(theirs, ours) for entry in entries):
        return
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in theirs | ours:
            yield from differences(theirs.get(key), ours.get(key), f"{path}/{key}")
    else:
        yield f"{path}: nats-server {json.dumps(theirs)}, Flotilla {json.dumps(ours)}"


def settle(real, flotilla, timeout):
    """Waits until the servers agree, and neither has changed since the last look. Returns what differs in the end."""
    deadline, last, pause = time.monotonic() + timeout, None, 0.001
    while True:
        ours, theirs = flotilla.look(), real.look()
        found = list(differences(theirs, ours))
        if (theirs, ours) == last and (not found or time.monotonic() > deadline):
            return found
        assert time.monotonic() < deadline + 60, f"the servers do not come to rest: {theirs}, {ours}"
        last = (theirs, ours)
        time.sleep(pause)
        pause = min(2 * pause, 0.1)


def compare(addresses, steps, timeout):
    """The steps up to the first that has different results, and the differences; or None."""
    with closing(Server(addresses[0], False)) as real, closing(Server(addresses[1], not IS_PEER)) as flotilla:
        for count, step in enumerate(steps, 1):
            found = list(differences(real.take(step), flotilla.take(step), "/response")) or settle(real, flotilla, timeout)
            if found:
                return steps[:count], found
    return None


def shrink(addresses, steps, found, timeout=1):
    """Leaves out the steps without which the same kind of result still differs."""

    def kind(found):
        return "".join(letter for letter in found[0].partition(":")[0] if not letter.isdigit())

    deadline, length = time.monotonic() + SHRINK_TIMEOUT, len(steps)
    while length > 1:
        length = (length + 1) // 2
        for start in reversed(range(1, len(steps) - 1, length)):
            if time.monotonic() < deadline and start < len(steps) - 1:
                shorter = compare(addresses, steps[:start] + steps[start:-1][length:] + steps[-1:], timeout)
                if shorter and kind(shorter[1]) == kind(found):
                    steps, found = shorter
    return steps, found


def show(title, steps, found):
    print(title, *(f"  {json.dumps(step)}" for step in steps), *(f"  => {line}" for line in found), sep="\n", flush=True)


@contextmanager
def nats_server(program):
    with tempfile.TemporaryDirectory() as folder:
        options = ["--addr", "127.0.0.1", "--port", "-1", "--jetstream", "--store_dir", folder, "--ports_file_dir", folder]
        with subprocess.Popen([program, *options, "--log", f"{folder}/log"]) as server:
            try:
                while not (ports := "".join(file.read_text() for file in Path(folder).glob("*.ports"))):
                    assert server.poll() is None, "nats-server has ended"
                    time.sleep(0.05)
                yield json.loads(ports)["nats"][0].removeprefix("nats://")
            finally:
                server.terminate()


def main():
    manual = (Path(__file__).parents[3] / "docs/nats.md").read_text().partition("## Differences from NATS")[2]
    for name, entry in ALLOWED.items():
        assert f"\n| {entry.row} |" in manual, f"docs/nats.md has no row for {name}"

    first, count, start = int(os.environ.get("FLOTILLA_SEED", "1")), int(sys.argv[2]), time.monotonic()
    nodes = os.environ["FLOTILLA_NATS"].split(",")
    with nats_server(sys.argv[1]) as real:
        for seed in range(first, first + count):
            addresses = [real, nodes[seed % len(nodes)]]
            if failure := compare(addresses, draw(seed), SETTLE_TIMEOUT):
                show(f"FAIL nats-sequences: FLOTILLA_SEED={seed}: {failure[1][0]}\nThe shortest prefix:", *failure)
                show("With fewer steps:", *shrink(addresses, *failure))
                sys.exit(1)
    print(f"ok nats-sequences - same-results {count} {time.monotonic() - start:.1f}")


if __name__ == "__main__":
    main()
