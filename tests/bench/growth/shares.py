"""The case of share groups: more workers than partitions must finish a backlog of slow jobs sooner."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Producer, ShareConsumer

from cluster import PATIENCE, Cluster, Cost
from testbed import until

PARTITIONS = 3
JOBS = 120
JOB_SECONDS = 0.25
# The time of five workers, as a fraction of the time of three.
TIME_MAX = 0.75


def workers(cluster: Cluster, count: int) -> None:
    cluster.cli("topic", "create", "jobs", f"--partitions={PARTITIONS}")
    cluster.cli("group", "alter", "workers", "--set=share.auto.offset.reset=earliest", "--set=share.heartbeat.interval.ms=500")
    config = {"bootstrap.servers": cluster.kafka, "log_level": 0}
    # A worker receives whole batches, so each job gets its own.
    producer = Producer(config | {"batch.num.messages": 1, "enable.idempotence": True})
    active: set[int] = set()
    done: set[bytes] = set()
    stop = threading.Event()

    def work(number: int) -> None:
        with ShareConsumer(config | {"group.id": "workers", "max.poll.records": 1}) as worker:
            worker.subscribe(["jobs"])
            while not stop.is_set():
                for job in worker.poll(0.2):
                    active.add(number)
                    if job.value() != b"warm-up":
                        time.sleep(JOB_SECONDS)
                        done.add(job.value())

    def produce(jobs: list[str]) -> None:
        for place, job in enumerate(jobs):
            producer.produce("jobs", job, partition=place % PARTITIONS)
        assert producer.flush(PATIENCE) == 0

    def all_are_active() -> bool:
        produce(["warm-up"] * PARTITIONS)
        return len(active) == count

    with ThreadPoolExecutor(count) as pool:
        running = [pool.submit(work, number) for number in range(count)]

        def has_failed() -> bool:
            return any(worker.done() for worker in running)

        try:
            until("every worker receives jobs", lambda: all_are_active() or has_failed())
            cluster.settle()
            began = time.monotonic()
            produce([str(job) for job in range(JOBS)])
            until("the jobs are finished", lambda: len(done) == JOBS or has_failed(), interval_s=0.02)
            seconds = time.monotonic() - began
        finally:
            stop.set()
        for worker in running:
            worker.result()
    cluster.costs["backlog, s"] = Cost(seconds, 1000 * seconds / JOBS, TIME_MAX)
