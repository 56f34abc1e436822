"""The terms in which the rules speak: kinds of log, the verbs that are sent to them, and the effects of verbs."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

# The topic config with which an operator lets a declaration take over the topic.
MARK = "queue.declare.enable"
MESSAGES = 3


class Actor(Enum):
    KAFKA = auto()
    RABBITMQ = auto()
    REDIS = auto()
    NATS = auto()
    OPERATOR = auto()


class Effect(Enum):
    READ = auto()
    APPEND = auto()
    # Creates a log, and never uses an existing topic.
    CREATE = auto()
    # Declares a queue, or a stream with limits, which would decide what becomes of an existing topic's records.
    TAKE_OVER = auto()
    # Declares a stream without limits, which only reads and appends.
    DECLARE_STREAM = auto()
    # Acknowledges or discards the messages of a queue. They stay in its history.
    SETTLE = auto()
    TRIM = auto()
    SHORTEN_RETENTION = auto()
    DELETE = auto()
    # Sets or deletes a Redis string, and no other type of key.
    STRING = auto()
    # Changes consumers, bindings or settings, and removes no message.
    MANAGE = auto()


# Effects that take records out of a log.
REMOVING = (Effect.TRIM, Effect.SHORTEN_RETENTION, Effect.DELETE)

CREATORS = {
    "topic": Actor.KAFKA,
    "queue": Actor.RABBITMQ,
    "rabbitmq_stream": Actor.RABBITMQ,
    "redis_stream": Actor.REDIS,
    "redis_strings": Actor.REDIS,
    "jetstream_stream": Actor.NATS,
    "bucket": Actor.NATS,
}


@dataclass(frozen=True)
class Kind:
    """A kind of log, in one of the states that the rules distinguish."""

    name: str
    # The product's name for the kind, as in the field `log_kind`.
    key: str
    # Whether the queue or stream was declared on an existing topic.
    is_on_topic: bool = False
    # The topic configs that the test sets: a `retention.ms` of one day, and the mark.
    has_retention: bool = False
    is_marked: bool = False
    partitions: int = 1
    # How many messages the test appends after it has created the log, and how many the log has in the end.
    appended: int = MESSAGES
    messages: int = MESSAGES
    is_sealed: bool = False
    denies_purge: bool = False
    denies_delete: bool = False

    @property
    def creator(self) -> Actor:
        """The protocol that created the topic, or else declared the queue or stream."""
        return CREATORS[self.key]

    @property
    def owner(self) -> Actor:
        return Actor.KAFKA if self.is_on_topic else self.creator

    @property
    def is_stream(self) -> bool:
        return self.key not in ("topic", "queue", "redis_strings")

    @property
    def is_writable(self) -> bool:
        return not self.is_sealed


@dataclass(frozen=True)
class Limit:
    """Why a verb does not have its usual result on some kinds, although no rule of ownership forbids it."""

    reason: str
    applies: Callable[[Kind], bool]
    result: str = "refused"


@dataclass(frozen=True)
class Scope:
    """The logs that a verb can address. For the verb, other logs do not exist."""

    reason: str
    contains: Callable[[Kind], bool]


EVERY_LOG = Scope("Only Redis' commands for keys reach its strings", lambda kind: kind.key != "redis_strings")


@dataclass(frozen=True)
class Verb:
    """An operation. Its results use the words of `outcomes.py`, and ` | ` separates results that are equally right."""

    # The request, with the placeholders of `senders.filled`. `; ` separates its steps.
    text: str
    effect: Effect
    # What the verb does where it succeeds.
    result: str
    # The first limit that applies decides.
    limits: tuple[Limit, ...] = ()
    scope: Scope = EVERY_LOG
    # What the verb does if it finds no log.
    if_missing: str = "refused"
    # What a Redis command does to a string that has a TTL.
    on_string: str = "refused"
    # The verb selects logs by a pattern, so it skips those that it must not change.
    is_bulk: bool = False
    # The kinds that a command names in its output, because its own name would mislead.
    names: Callable[[Kind], bool] = lambda _: False
    # The verb acts for this protocol, although an operator's command sends it.
    acts_for: Actor | None = None


@dataclass(frozen=True)
class Expectation:
    result: str
    # The rule or the limit that decides.
    rule: str
    # Patterns that the error must contain.
    error_has: tuple[str, ...] = ()

    def allows(self, observed: str) -> bool:
        return observed in self.result.split(" | ")
