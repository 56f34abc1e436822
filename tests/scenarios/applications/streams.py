"""Two Kafka Streams instances with `exactly_once_v2` join two topics through the faults of the cluster.

Then one instance is killed, and the other continues from its standby replicas.
"""

from scenario import java, started
from testbed import WORK, Process, until
from topics import Orders

with started() as cluster:
    orders = Orders(cluster, "orders", "payments")
    first = java("first", "streams", "CountPaidOrders", cluster.bootstrap, WORK / "first")
    second = java("second", "streams", "CountPaidOrders", cluster.bootstrap, WORK / "second")

    with orders.load() as load:
        load.await_progress()
        cluster.kill_and_roll("counted", load)

        # Streams may have moved all active tasks to one instance. The survivor must be one with standbys.
        loaded = {instance: len(instance.find("standby LOADED")) for instance in (first, second)}

        def with_standbys() -> list[Process]:
            return [instance for instance, count in loaded.items() if len(instance.find("standby LOADED")) > count]

        until("a standby follows its changelog", with_standbys)
        survivor = with_standbys()[0]
        promoted = len(survivor.find("standby PROMOTED"))
        (second if survivor is first else first).kill()
        until("a standby is promoted", lambda: len(survivor.find("standby PROMOTED")) > promoted)
        load.await_progress()

    orders.check(load.written)
