"""The rules of ownership, which compute what a verb must do to a kind of log.

This file states the rules a second time, independently of the product. Never derive it from the product's code or
from the results of a run. `readers.py` checks that a deletion holds for every reader, and `strings.py` that Redis' own
keys come first.
"""

from dataclasses import replace

from terms import MARK, REMOVING, Actor, Effect, Expectation, Kind, Verb

ALLOWED = "No rule forbids the verb"
STREAM_ON_TOPIC = "A stream may be declared on a topic"
NO_TAKEOVER = "A declaration takes over only a marked topic, or one without configs that never had a record"
ONE_PARTITION = "A queue or stream has one partition"
OWN_ARGUMENTS = "The arguments of a declaration apply, or else the declaration is refused"
OWNER_REMOVES = "Only its owner's protocol or an operator deletes a log, trims it or shortens its retention"
TOPIC_STAYS = "A queue or stream that was declared on a topic does not own the topic's records"
PROTECTED = "A seal or deny_purge refuses every trim, and a shorter retention of the topic"
OWN_KEYS = "Redis' commands address its strings first"


def expected(actor: Actor, verb: Verb, kind: Kind) -> Expectation:
    actor = verb.acts_for or actor
    if actor is Actor.REDIS and kind.key == "redis_strings":
        return Expectation(verb.on_string, OWN_KEYS)
    if verb.effect in (Effect.TAKE_OVER, Effect.DECLARE_STREAM) and kind.key == "topic":
        return declaration(verb, kind)
    if not verb.scope.contains(kind):
        return Expectation(verb.if_missing, verb.scope.reason)

    expectation = forbidden(actor, verb, kind) or permitted(verb, kind)
    if verb.names(kind) and expectation.result != "refused":
        results = (f"{result}, naming the kind" for result in expectation.result.split(" | "))
        return replace(expectation, result=" | ".join(results))
    return expectation


def declaration(verb: Verb, topic: Kind) -> Expectation:
    if topic.partitions > 1:
        return Expectation("refused", ONE_PARTITION)
    if verb.effect is Effect.DECLARE_STREAM:
        return Expectation("became a stream", STREAM_ON_TOPIC)

    is_unused = not topic.has_retention and not topic.appended
    is_stream = "stream" in verb.text
    if not topic.is_marked and not is_unused:
        ways_out = () if is_stream else (MARK, "name", "virtual host|vhost")
        return Expectation("refused", NO_TAKEOVER, ways_out)
    if is_stream:
        # The stream's limit lets no message stay.
        return Expectation(f"refused | {'emptied, ' if topic.messages else ''}became a stream", OWN_ARGUMENTS)
    return Expectation("became a queue", ALLOWED)


def forbidden(actor: Actor, verb: Verb, kind: Kind) -> Expectation | None:
    if verb.effect not in REMOVING:
        return None

    # Kafka's admin API counts as an operator's tool. RabbitMQ may remove what it has declared on a topic.
    if actor not in (Actor.OPERATOR, Actor.KAFKA, kind.creator):
        return Expectation("kept" if verb.is_bulk else "refused", OWNER_REMOVES)

    is_owners_setting = verb.effect is Effect.SHORTEN_RETENTION and actor is kind.owner
    if (kind.is_sealed or kind.denies_purge) and verb.effect is not Effect.DELETE and not is_owners_setting:
        return Expectation("refused", PROTECTED)
    return None


def permitted(verb: Verb, kind: Kind) -> Expectation:
    for limit in verb.limits:
        if limit.applies(kind):
            return Expectation(limit.result, limit.reason)

    addresses_queue = not verb.scope.contains(replace(kind, key="topic"))
    if verb.effect is Effect.DELETE and kind.is_on_topic and addresses_queue:
        return Expectation("became a topic", TOPIC_STAYS)
    return Expectation(verb.result, ALLOWED)
