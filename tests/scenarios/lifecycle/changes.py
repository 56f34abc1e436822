"""A cluster under counted traffic grows, gets new disks, loses a majority, recovers and shrinks."""

from counting import TOPICS, CountedTraffic
from deployment import Deployment
from testbed import run_scenarios, scenario, session

# The loss of the nodes 1 and 2 takes the majority of a log in each protocol, and one replica or none of the others.
WITHOUT_MAJORITY = {("kafka", 0): "1,2,3", ("live", 0): "2,1,4", ("redis", 0): "1,2,5", ("nats", 0): "2,1,3"}
WITH_MAJORITY = {("kafka", 1): "1,4,5", ("kafka", 2): "3,4,5", ("late", 0): "4,2,3"}


def grown_to(count: int) -> tuple[Deployment, CountedTraffic]:
    """A cluster that began as one node, and whose logs have three replicas."""
    cluster = Deployment()
    traffic = CountedTraffic(cluster)
    traffic.verify()

    cluster.add(*range(2, count + 1))
    cluster.list_as_seeds(1, 2, 3)
    cluster.replicate(TOPICS)
    cluster.cli("rebalance", "apply", "--watch")
    traffic.verify()
    return cluster, traffic


@scenario
def two_of_five_are_lost() -> None:
    cluster, traffic = grown_to(5)
    for node in range(1, 6):
        cluster.replace_disk(node)
        traffic.verify()

    for (topic, partition), nodes in (WITHOUT_MAJORITY | WITH_MAJORITY).items():
        cluster.cli("partition", "move", topic, partition, "--to", nodes, "--watch")
    named = traffic.lose_and_recover(1, 2)
    assert named == set(WITHOUT_MAJORITY), named

    # The recovery leaves three nodes, so two more join before the cluster shrinks to three.
    cluster.add(6, 7)
    cluster.cli("rebalance", "apply", "--watch")
    for node in (3, 4):
        cluster.remove(node)
        traffic.verify()
    traffic.finish()


@scenario
def two_of_three_are_lost() -> None:
    cluster, traffic = grown_to(3)
    named = traffic.lose_and_recover(1, 2)
    assert named == set(WITHOUT_MAJORITY | WITH_MAJORITY), named

    cluster.add(4, 5)
    cluster.replicate(TOPICS)
    traffic.finish()


with session():
    run_scenarios()
