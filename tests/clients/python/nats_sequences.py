"""Sends seeded random sequences of JetStream requests to Flotilla and to a real nats-server, and compares the results.

Usage: nats_sequences.py NATS_SERVER COUNT, with FLOTILLA_NATS. FLOTILLA_SEED is the first of COUNT seeds.
Only an entry of ALLOWED excuses a difference, and each entry quotes a row of docs/reference/nats.md.
"""

import json
import os
import random
import re
import socket
import sys
import time
import uuid
from collections import Counter, namedtuple
from contextlib import closing, contextmanager
from fnmatch import fnmatchcase
from pathlib import Path

from testbed import WORK, Process, free_ports, session

STEPS = 60
# Seconds for which the results may differ after a step, since both servers deliver in the background.
SETTLE_TIMEOUT = 10
SHRINK_TIMEOUT = 120
# On a busy machine a pull may miss its turn, and nats-server has races of its own. So a seed fails only if it differs
# this often in a row, and at most this share of the seeds may need a second attempt.
ATTEMPTS = 3
REPEATED_SHARE_MAX = 0.05
HOUR = 3600 * 10**9

SUBJECTS = ["s.a.x", "s.a.y", "s.b.x", "s.c"]
FILTERS = ["s.a.x", "s.c", "s.a.*", "s.*.x", "s.b.>", "s.>"]
CONSUMERS = ["A", "B", "C"]
POLICIES = ["all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"]
NAK_BRIEFLY = '-NAK {"delay": 20000000}'
ACKS = ["+ACK", "", "-NAK", "-NAK", NAK_BRIEFLY, "-NAK 1h", "+WPI", "+TERM", "+TERM reason", "+NXT"]

# A row of the manual's differences: its first cell, the results that it covers, and what still holds for them.
Allowed = namedtuple("Allowed", "row path holds", defaults=(None, None))
ALLOWED = {
    "stream_bytes": Allowed(
        "Stream size in bytes", "/stream/bytes", lambda theirs, ours, _: (theirs == 0) == (ours == 0),
    ),
    "filtered_num_pending": Allowed(
        "`num_pending` of a consumer with a filter", "/received/*/filtered_pending",
        lambda theirs, ours, _: theirs and ours and theirs < ours,
    ),
    "delivered": Allowed(
        "`delivered.stream_seq`", "/consumers/?/delivered/stream_seq",
        lambda theirs, ours, consumer: consumer.may_be_at(theirs, ours),
    ),
    "ack_floor": Allowed("`ack_floor`", "/consumers/?/ack_floor", lambda _, ours, consumer: consumer.may_have_floor(ours)),
    "spent": Allowed(
        "`-NAK` of the last delivery", "/consumers/?/num_[ar]*",  # num_ack_pending and num_redelivered
        lambda theirs, ours, consumer: 0 < theirs - ours <= len(consumer.spent()),
    ),
    "no_responders": Allowed(
        "Headers of status messages", "/received/pull.*/0",
        lambda theirs, ours, _: theirs and ours and theirs["status"] == ours["status"] == "503",
    ),
    # `Server.ack` sends such a -NAK to Flotilla alone, where it must change nothing.
    "stale_nak": Allowed("`-NAK` of an earlier delivery"),
    # After these the servers would go different ways, so `Server` avoids them where it names the entry.
    "nak_order": Allowed("Order of redeliveries"),
    "future_start": Allowed("`opt_start_seq` beyond the end of the stream"),
    "new_filter": Allowed("Changing a consumer's filter"),
    "no_wait_at_limit": Allowed("Pull request with `no_wait` at `max_ack_pending`"),
    "reader_order": Allowed("Several waiting pull requests on a reader"),
    "removal": Allowed("Effect of a removed message on consumers"),
    "purge": Allowed("Side effects of a purge"),
}


def avoids(entry):
    return entry in ALLOWED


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
    headers["Nats-TTL"] = ["1h", "3h0m1.5s", "3600", "never", "00"]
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
        (2, ["delete", name]),
        (5, ["toggle", f"push.{name}.{rng.choice('112')}"]),
        (2, ["toggle", rng.choice(["s.>", "s.*.x", "push.>"])]),
        (3, ["api", "STREAM.MSG.GET.S", rng.choice(get)]),
        (2, ["delete_message", sequence]),
        (1, ["purge", purge]),
    ]
    return rng.choices([step for _, step in weighted], [weight for weight, _ in weighted])[0]


def draw(seed):
    """A step names a method of `Server` and its arguments. Any step may follow any, so a sequence can be shrunk."""
    rng = random.Random(seed)
    config = some(rng, 0.2, retention=["interest", "workqueue"], max_msgs=[4, 8], max_msgs_per_subject=[1, 2], discard=["new"])
    steps = [["create_stream", config | some(rng, 0.3, allow_msg_ttl=[True], subject_delete_marker_ttl=[2 * HOUR])]]
    steps += [draw_publish(rng) for _ in range(rng.randint(0, 10))]
    for name in CONSUMERS:
        steps += [["create", name, draw_consumer(rng, name)], ["toggle", f"push.{name}.1"]]
    return steps + [draw_step(rng) for _ in range(STEPS - len(steps))]


def pick(source, fields):
    """NATS' clients take an absent field for its zero value."""
    return {field: source.get(field) or 0 for field in fields.split()}


def matches(pattern, subject):
    return bool(re.fullmatch(pattern.replace(".", r"\.").replace("*", r"\w+").replace(">", ".+"), subject))


def passes(config, subject):
    return any(matches(pattern, subject) for pattern in config.get("filter_subjects") or [config.get("filter_subject", ">")])


Delivery = namedtuple("Delivery", "reply stream_seq consumer_seq")


class Consumer:
    """What a client can know of a consumer from its own requests and the deliveries."""

    def __init__(self, messages):
        self.messages = messages  # the stream's subjects, by sequence
        self.config = {}
        self.info = {}
        self.deliveries = []
        self.unsettled = {}  # the first delivery, by sequence
        self.refused = set()  # the sequences whose last delivery has had a -NAK
        self.listed = set()  # the sequences with which `last_per_subject` begins
        self.is_moved = False  # over messages that are gone

    def note_delivery(self, delivery):
        self.deliveries.append(delivery)
        self.refused.discard(delivery.stream_seq)
        self.listed.discard(delivery.stream_seq)
        if self.config.get("ack_policy", "none") != "none":
            self.unsettled.setdefault(delivery.stream_seq, delivery)

    def note_settled(self, sequence):
        for other in list(self.unsettled):
            if other == sequence or other < sequence and self.config["ack_policy"] == "all":
                del self.unsettled[other]

    def pending(self):
        """The ascending sequences. Those that have passed `max_deliver` are among them."""
        return sorted(self.unsettled.keys() & self.messages.keys())

    def released(self):
        return self.refused & self.unsettled.keys()

    def spent(self):
        """The sequences that have had their last delivery, and a -NAK."""
        counts = Counter(delivery.stream_seq for delivery in self.deliveries)
        return [sequence for sequence in self.refused if counts[sequence] >= self.config.get("max_deliver", STEPS)]

    def last_delivered(self):
        return max((delivery.stream_seq for delivery in self.deliveries), default=0)

    def may_be_at(self, theirs, ours):
        """Whether both are a `delivered.stream_seq` after which the same messages come."""
        between = [subject for sequence, subject in self.messages.items() if (sequence > theirs) != (sequence > ours)]
        is_same = self.config.get("deliver_policy") == "last_per_subject" or not any(passes(self.config, one) for one in between)
        return is_same and (not self.deliveries or self.is_moved and ours >= self.last_delivered())

    def may_have_floor(self, floor):
        """Whether the history lets nats-server's floor be elsewhere, and this one is as the manual says."""
        has_gaps = len({delivery.stream_seq - delivery.consumer_seq for delivery in self.deliveries}) > 1
        if not (has_gaps or self.is_moved or self.refused or self.unsettled.keys() - self.messages.keys()):
            return False

        pending, count = self.pending(), self.info["num_ack_pending"]
        oldest = [self.unsettled[sequence] for sequence in pending[:len(pending) - count + 1]]
        floors = [{"consumer_seq": first.consumer_seq - 1, "stream_seq": first.stream_seq - 1} for first in oldest]
        floors = floors if count else [self.info["delivered"]]
        return floor in [one if one["consumer_seq"] else one | {"stream_seq": 0} for one in floors]

    def is_at_limit(self):
        return len(self.pending()) >= self.config.get("max_ack_pending", STEPS)

    def is_upset_by(self, removed, cause):
        """Whether nats-server does more, or less, than forget these messages."""
        if any(self.last_delivered() < sequence <= max(self.listed, default=0) for sequence in removed):
            return True
        pending = set(self.pending())
        if not (lost := pending.intersection(removed)):
            return False

        settles_others = self.config["ack_policy"] == "all" and any(one < max(lost) for one in pending - lost)
        is_unnoticed = cause == "filtered purge" or not all(passes(self.config, self.messages[one]) for one in lost)
        return settles_others or is_unnoticed or self.is_at_limit() and cause != "deletion"


class Server:
    """One connection, which sends steps and keeps all that arrives."""

    def __init__(self, address, is_flotilla):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.lines = self.socket.makefile("rb")
        self.is_flotilla = is_flotilla
        self.received = {}  # by subscription
        self.subscribed = set()
        self.stream = {}  # its configuration
        self.messages = {}  # the subjects, by sequence
        self.last_seq = 0
        self.consumers = {name: Consumer(self.messages) for name in CONSUMERS}
        self.times = {}
        self.responses = {}
        self.steps = 0
        self.lines.readline()
        self.send('CONNECT {"verbose": false, "headers": true, "no_responders": true, "protocol": 1}')
        self.send("SUB _INBOX.* response")

    def close(self):
        self.call("STREAM.DELETE.S")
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
            has_filter = any(field.startswith("filter") for field in self.consumers[name].config)
            message |= {"delivery": int(count), "stream_seq": int(stream_seq), "consumer_seq": int(consumer_seq)}
            message["filtered_pending" if has_filter else "pending"] = int(pending)
            if subscription == "push.>":
                subscription += name  # Two consumers push in any order.
            else:
                self.consumers[name].note_delivery(Delivery(reply, int(stream_seq), int(consumer_seq)))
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

    def avoids_removing(self, removed, cause):
        return avoids("removal") and any(one.is_upset_by(removed, cause) for one in self.consumers.values())

    def publish(self, subject, headers):
        of_subject = [sequence for sequence, other in self.messages.items() if other == subject]
        removed = of_subject[:1] if len(of_subject) == self.stream.get("max_msgs_per_subject") else []
        if not removed and len(self.messages) == self.stream.get("max_msgs"):
            removed = [min(self.messages)]
        if self.avoids_removing(removed, "limit"):
            return None

        time.sleep(0.002)  # Messages of one ms may share a time.
        response = self.request(subject, f"step {self.steps}", headers)
        if response.get("seq", 0) > self.last_seq:
            self.last_seq = response["seq"]
            self.messages[self.last_seq] = subject
        return response

    def api(self, request, body):
        response = self.call(request, body)
        return pick(response, "error success purged") | pick(response.get("message", {}), "subject seq data")

    def create_stream(self, config):
        self.stream = config
        return self.api("STREAM.CREATE.S", {"name": "S", "subjects": ["s.>"]} | config)

    def delete_message(self, sequence):
        if self.avoids_removing(self.messages.keys() & {sequence}, "deletion"):
            return None
        return self.api("STREAM.MSG.DELETE.S", {"seq": sequence, "no_erase": True})

    def purge(self, body):
        consumers = self.consumers.values()
        has_several_filters = any("filter_subjects" in one.config for one in consumers)
        if (has_several_filters or any(one.released() for one in consumers)) and avoids("purge"):
            return None
        if body.get("seq", 0) > self.last_seq and avoids("purge"):
            body = body | {"seq": self.last_seq + 1}

        matching = [sequence for sequence, subject in self.messages.items() if matches(body.get("filter", ">"), subject)]
        removed = [one for one in matching[:-body.get("keep", 0) or None] if one < body.get("seq", STEPS)]
        if self.avoids_removing(removed, "filtered purge" if "filter" in body else "purge"):
            return None
        for consumer in consumers:
            consumer.is_moved = bool(consumer.config)
        return self.api("STREAM.PURGE.S", body)

    def create(self, name, config, action="create"):
        if isinstance(config.get("opt_start_time"), int):
            config = config | {"opt_start_time": self.times.get(config["opt_start_time"], "2001-01-01T00:00:00Z")}
        is_ahead = config.get("opt_start_seq", 0) > self.last_seq + 1
        if is_ahead and self.stream.get("retention") == "interest" and avoids("future_start"):
            config = config | {"opt_start_seq": self.last_seq + 1}

        consumer = self.consumers[name]
        if not consumer.config:
            lasts = {subject: sequence for sequence, subject in self.messages.items() if passes(config, subject)}
            consumer.listed = set(lasts.values() if config.get("deliver_policy") == "last_per_subject" else [])

        # A delivery may overtake the response.
        previous, consumer.config = consumer.config, config
        response = self.call(f"CONSUMER.CREATE.S.{name}", {"stream_name": "S", "config": config | {"name": name}, "action": action})
        if "error" in response:
            consumer.config = previous
        return pick(response, "error name")

    def update(self, name, changes):
        consumer = self.consumers[name]
        old, new = consumer.config, consumer.config | changes
        changed = {sequence for sequence, subject in self.messages.items() if passes(old, subject) != passes(new, subject)}
        gains = any(one > consumer.last_delivered() and passes(new, self.messages[one]) for one in changed)
        loses = changed & consumer.listed or self.stream.get("retention") == "interest" and changed & consumer.unsettled.keys()
        if (gains or loses) and avoids("new_filter"):
            return None
        if "max_deliver" in changes and consumer.spent() and avoids("spent"):
            return None
        if old and consumer.last_delivered() + 1 < min(self.messages, default=self.last_seq + 1):
            consumer.is_moved = True
        return self.create(name, new, "update")

    def delete(self, name):
        response = self.api(f"CONSUMER.DELETE.S.{name}", None)
        self.consumers[name] = Consumer(self.messages)
        return response

    def new_inbox(self):
        inbox = f"pull.{self.steps}"
        self.toggle(inbox)
        return inbox

    def pull(self, name, body):
        consumer = self.consumers[name]
        room = consumer.config.get("max_ack_pending", STEPS) - len(consumer.pending())
        unread = consumer.info.get("num_pending", 0)
        reaches_limit = room <= unread and max(room, 0) < body["batch"] and (unread or consumer.released())
        if reaches_limit and avoids("no_wait_at_limit"):
            body = {"batch": body["batch"]}
        may_be_reader = "durable_name" not in consumer.config and consumer.config.get("ack_policy") == "none"
        if may_be_reader and consumer.info.get("num_waiting") and avoids("reader_order"):
            body = body | {"no_wait": True}
        self.send_message(f"$JS.API.CONSUMER.MSG.NEXT.S.{name}", self.new_inbox(), json.dumps(body))

    def ack(self, name, age, body, is_confirmed):
        """Answers the delivery that lies `age` before the consumer's last."""
        consumer = self.consumers[name]
        if not consumer.deliveries or consumer.config["ack_policy"] == "none":
            return None
        (subject, sequence, _), *later = consumer.deliveries[-1 - age % len(consumer.deliveries):]
        is_stale = any(delivery.stream_seq == sequence for delivery in later)
        is_nak = body.startswith("-NAK")
        # The room that +NXT makes may be used before its own pull stands in line, or after.
        races_with_pull = body == "+NXT" and consumer.is_at_limit() and consumer.info.get("num_waiting")
        if is_nak and sequence < max(consumer.released(), default=0) and avoids("nak_order"):
            return None
        if is_nak and not is_stale and sequence in consumer.unsettled:
            consumer.refused.add(sequence)
        elif not is_nak and body != "+WPI":
            consumer.note_settled(sequence)
        if is_stale and is_nak and not self.is_flotilla:
            body = "+WPI"
        if races_with_pull:
            body = "+ACK"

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
        for name, consumer in self.consumers.items():
            consumer.info = self.consumer(name)
        # Asked for the details of a new stream, nats-server lists the sequence 0 as deleted.
        state = self.call("STREAM.INFO.S", {"deleted_details": bool(self.times), "subjects_filter": ">"})["state"]
        for sequence in [one for one in self.messages if one < state["first_seq"] or one in (state.get("deleted") or [])]:
            del self.messages[sequence]
        if state["messages"]:
            self.times.setdefault(state["last_seq"], state["last_ts"])
        stream = pick(state, "messages bytes first_seq last_seq num_deleted deleted num_subjects subjects consumer_count")
        received = {name: dict(enumerate(messages)) for name, messages in self.received.items()}
        consumers = {name: consumer.info for name, consumer in self.consumers.items()}
        return {"received": received, "consumers": consumers, "stream": stream}


def differences(theirs, ours, consumers, path=""):
    """One line for each result that differs, unless ALLOWED covers it. `consumers` are Flotilla's."""
    consumer = consumers[path.split("/")[2]] if path.startswith("/consumers/") else None
    entries = [entry for entry in ALLOWED.values() if entry.path and fnmatchcase(path, entry.path)]
    if theirs == ours or any(entry.holds(theirs, ours, consumer) for entry in entries):
        return
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in theirs | ours:
            yield from differences(theirs.get(key), ours.get(key), consumers, f"{path}/{key}")
    else:
        yield f"{path}: nats-server {json.dumps(theirs)}, Flotilla {json.dumps(ours)}"


def settle(real, flotilla, timeout):
    """Waits until the servers agree, and neither has changed since the last look. Returns what differs in the end."""
    deadline, last, pause = time.monotonic() + timeout, None, 0.001
    while True:
        ours, theirs = flotilla.look(), real.look()
        found = list(differences(theirs, ours, flotilla.consumers))
        if (theirs, ours) == last and (not found or time.monotonic() > deadline):
            return found
        assert time.monotonic() < deadline + 60, f"the servers do not come to rest: {theirs}, {ours}"
        last = (theirs, ours)
        time.sleep(pause)
        pause = min(2 * pause, 0.1)


def compare(addresses, steps, timeout):
    """The steps up to the first that has different results, and the differences; or None."""
    with closing(Server(addresses[0], False)) as real, closing(Server(addresses[1], True)) as flotilla:
        for count, step in enumerate(steps, 1):
            found = list(differences(real.take(step), flotilla.take(step), flotilla.consumers, "/response"))
            if found := found or settle(real, flotilla, timeout):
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
    with session(is_verbose=False):
        port = free_ports()
        options = ["--addr", "127.0.0.1", "--port", port, "--jetstream", "--store_dir", WORK]
        Process("nats", [program, *options]).await_output("Server is ready")
        yield f"127.0.0.1:{port}"


def main():
    page = Path(__file__).parents[3] / "docs/reference/nats.md"
    manual = page.read_text().partition("## Differences from NATS")[2]
    for name, entry in ALLOWED.items():
        assert f"\n| {entry.row} |" in manual, f"docs/reference/nats.md has no row for {name}"

    first, count, start = int(os.environ.get("FLOTILLA_SEED", "1")), int(sys.argv[2]), time.monotonic()
    nodes = os.environ["FLOTILLA_NATS"].split(",")
    repeated = set()
    with nats_server(sys.argv[1]) as real:
        for seed in range(first, first + count):
            addresses = [real, nodes[seed % len(nodes)]]
            for _ in range(ATTEMPTS):
                if not (failure := compare(addresses, draw(seed), SETTLE_TIMEOUT)):
                    break
                repeated.add(seed)
                print(f"seed {seed} differs: {failure[1][0]}", flush=True)
            else:
                show(f"FAIL nats-sequences: FLOTILLA_SEED={seed}: {failure[1][0]}\nThe shortest prefix:", *failure)
                show("With fewer steps:", *shrink(addresses, *failure))
                sys.exit(1)
    if len(repeated) > REPEATED_SHARE_MAX * count:
        print(f"FAIL nats-sequences: too many seeds differ now and then: {sorted(repeated)}")
        sys.exit(1)
    print(f"ok nats-sequences - same-results {count} {time.monotonic() - start:.1f}")


if __name__ == "__main__":
    main()
