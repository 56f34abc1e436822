"""The threads that run the clients. They retry after a client's error, and record any other exception as a failure."""

import math
import random
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import closing
from functools import partial

import nats
import pika
import redis
from confluent_kafka import KafkaException
from ledger import LATE, LIVE
from secure_cluster import SecureCluster
from testbed import report
from traffic import Session, Traffic

CLIENT_ERRORS = (OSError, KafkaException, pika.exceptions.AMQPError, redis.RedisError, nats.errors.Error,
                 pika.adapters.utils.connection_workflow.AMQPConnectorException)
RETRY_DELAY_S = 1

failures: list[str] = []


def fail(text: str) -> None:
    if text not in failures:
        failures.append(text)
        report(f"FAIL {text}")


def is_retriable(error: BaseException) -> bool:
    """An error in closing a connection must not hide the failed check that ended the session."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, AssertionError):
        cause = cause.__context__
    return cause is None and isinstance(error, CLIENT_ERRORS)


class Worker(threading.Thread):
    """Takes `rate` steps a second, and makes up for the steps that it misses during a fault."""

    # A session lasts between one and two times this long.
    session_s = 30.0

    def __init__(self, name: str, connect: Callable[[], Session], rate: float = math.inf) -> None:
        super().__init__(name=name, daemon=True)
        self.connect = connect
        self.rate = rate
        self.steps = 0
        self.errors = 0
        self.began = self.progressed = time.monotonic()
        self.stopping = threading.Event()

    def has_work(self) -> bool:
        return True

    def run(self) -> None:
        while not self.stopping.is_set():
            try:
                if self.has_work():
                    self.run_session()
                    continue
                self.progressed = time.monotonic()
            except Exception as error:
                self.errors += 1
                if is_retriable(error):
                    report(f"{self.name} retries after {error!r:.200}")
                else:
                    traceback.print_exc()
                    fail(f"{self.name}: {error!r}")
            time.sleep(RETRY_DELAY_S)

    def run_session(self) -> None:
        end = time.monotonic() + self.session_s * random.uniform(1, 2)
        with closing(self.connect()) as session:
            for _ in session:
                self.steps += 1
                self.progressed = time.monotonic()
                pause = self.began + self.steps / self.rate - self.progressed
                if self.stopping.wait(max(0, pause)) or self.progressed > end or not self.has_work():
                    return


class LiveReader(Worker):
    """Stays connected, to reveal state that grows for as long as a connection is open."""

    session_s = math.inf

    def __init__(self, traffic: Traffic) -> None:
        super().__init__(f"{traffic.log} {LIVE} reader", partial(traffic.read, LIVE))


class LateReader(Worker):
    """Connects only while it lacks messages that were acknowledged before `horizon`."""

    session_s = math.inf

    def __init__(self, traffic: Traffic) -> None:
        super().__init__(f"{traffic.log} {LATE} reader", partial(traffic.read, LATE))
        self.ledger = traffic.ledger
        self.horizon = -math.inf

    def has_work(self) -> bool:
        return self.ledger.owes(LATE, self.horizon)


class Churner(Worker):
    def __init__(self, cluster: SecureCluster, application: Callable[[SecureCluster, str], None], rate: float) -> None:
        def session() -> Session:
            application(cluster, f"{application.__name__}-{self.steps}")
            yield

        super().__init__(f"churn of {application.__name__}", session, rate)
