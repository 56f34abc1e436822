"""A Flink job with an exactly-once sink is killed between a checkpoint and its commit, and is restored.

The restored job commits the transaction of the dead process, and then runs through the faults of the cluster.
"""

from pathlib import Path

from scenario import java, started
from testbed import WORK, Process, until
from topics import Orders

STALLED = r"stalled before the commit of (chk-\d+)\n"


def kill_before_commit(job: Process) -> Path:
    """Returns the job's last checkpoint, of which one transaction is still open."""
    (WORK / "stall").touch()
    until("a subtask stalls before its commit", lambda: job.find(STALLED))
    [directory] = WORK.glob("checkpoints/*")
    checkpoint = directory / job.find(STALLED)[0]
    until(f"{checkpoint.name} is complete", (checkpoint / "_metadata").exists)

    job.kill()
    (WORK / "stall").unlink()
    return checkpoint


with started() as cluster:
    # Flink requests a transaction timeout of one hour.
    cluster.cli("cluster", "config", "set", "transaction.max.timeout.ms=3600000")
    orders = Orders(cluster, "orders")
    job = java("job", "flink", "CountOrders", cluster.bootstrap, WORK)

    with orders.load() as load:
        load.await_progress()
        checkpoint = kill_before_commit(job)
        assert "Ongoing" in cluster.cli("transaction", "ls"), "the job left no open transaction"
        job = java("restored-job", "flink", "CountOrders", cluster.bootstrap, WORK, checkpoint)
        load.await_progress()
        rejected_commits = job.find("ERROR .*KafkaCommitter.*")
        cluster.kill_and_roll("counted", load)

    orders.check(load.written)
    # A restored job also repeats the commits that had succeeded. It reports a rejection as data loss.
    assert not rejected_commits, rejected_commits
