"""Migrates from a real nats-server with nats.py as the application. Each scenario has its own source and cluster.

`flotilla migrate` logs in to the source as a user who may only list, describe and get.
"""

import base64
import json
import secrets
import socket
import time
from contextlib import suppress

from nats.js.errors import KeyWrongLastSequenceError

from nats_sides import HIGH, PASSWORD, READER, SECOND, USERS, Application, Json, Side, migration, wait
from testbed import attempt, cli, run_scenarios, scenario, session, until
from testbed.brokers import Nats


@scenario
def two_applications_move_under_load_despite_kills() -> None:
    with migration(nodes=3) as move:
        move.old.stream("orders", first_seq=HIGH)
        move.old.stream("jobs", retention="workqueue")
        orders, jobs = Application("orders"), Application("jobs")
        orders.start(move.old)
        jobs.start(move.old)
        move.start()

        for application in (orders, jobs):
            for _ in range(5):
                application.await_progress()
                move.await_copy(application.stream)
                move.run.kill_and_restart()
            move.flotilla.kill_leader(application.stream)
            move.cutover(application.stream, "--timeout", "7s", status=1)
            application.stop()
            move.cutover(application.stream)
            move.assert_same(application.stream)

            finished = len(application.processed)
            application.start(move.new)
            until("the worker continues", lambda done=application.processed, finished=finished: done[finished:])
            assert application.processed[finished][0] == max(application.processed[:finished])[0] + 1
            application.await_progress()

        orders.drain()
        jobs.drain()
        stored = {sequence: base64.b64decode(one["data"]) for sequence, one in move.new.messages("orders").items()}
        assert stored == orders.confirmed and min(stored) == HIGH
        move.run.may_exit = True
        move.command("finish")


@scenario
def consumers_continue_where_they_were() -> None:
    with migration() as move:
        old, new = move.old, move.new
        old.stream("log", 200)
        old.stream("queue", 6, retention="workqueue")
        old.stream("interest", retention="interest", max_msgs=100)
        for name in ("fast", "slow"):
            old.consumer("interest", name)
        old.fill("interest", range(1, 5))
        move.start()
        move.await_copy("log", "queue", "interest")

        old.do("STREAM.PURGE.log", seq=11)
        old.do("STREAM.MSG.DELETE.log", seq=15)
        old.receives("log", "all", [11, 12, 13, 14, 16, 17, 18], leaving=[17])
        old.receives("log", "odd", [11, 13], filter_subject="log.odd")
        starts: Json = {"from": {"deliver_policy": "by_start_sequence", "opt_start_seq": 199},
                        "future": {"deliver_policy": "by_start_sequence", "opt_start_seq": 203},
                        "new": {"deliver_policy": "new"}, "last": {"deliver_policy": "last"}}
        for name, config in starts.items():
            old.consumer("log", name, **config)
        old.fill("log", [201])
        old.receives("queue", "workers", range(1, 7), leaving=[2, 5])
        old.receives("interest", "fast", [1, 2, 3])
        old.receives("interest", "slow", [1])

        old.consumer("log", "push", deliver_subject="pushed", deliver_policy="new")
        subscription = wait(old.client.subscribe("pushed"))
        assert "log/push" in move.cutover("log", "--timeout", "7s", status=1)
        wait(subscription.unsubscribe())
        assert "log/all continues after sequence 16, and receives up to 2 messages again" in move.cutover("*")
        move.assert_same("log", "queue", "interest")

        subscription = wait(new.client.subscribe("pushed"))
        new.fill("log", [202, 203])
        assert wait(subscription.next_msg(15)).data == b"202"
        new.receives("log", "all", [17, 18, 19])
        new.receives("log", "odd", [17, 19], filter_subject="log.odd")
        for name, first in {"from": 199, "future": 203, "new": 201, "last": 200}.items():
            new.receives("log", name, [first], **starts[name])
        new.receives("queue", "workers", [2, 5])
        new.receives("interest", "fast", [4])
        new.receives("interest", "slow", [2, 3, 4])
        until("finished messages are deleted", lambda: not new.messages("queue") and not new.messages("interest"))


@scenario
def buckets_keep_their_revisions_over_tls() -> None:
    with migration(secure=True, vhost="shop") as move:
        bucket = wait(move.old.js.create_key_value(bucket="settings", history=2))
        stable = wait(bucket.create("stable", b"1"))
        for key in ("busy", "busy", "busy", "deleted", "purged"):
            wait(bucket.put(key, b"old"))
        objects = wait(move.old.js.create_object_store("files"))
        wait(objects.put("report", secrets.token_bytes(300_000)))
        move.start()
        move.await_copy("KV_settings", "OBJ_files")

        stale = wait(bucket.put("busy", b"2"))
        current = wait(bucket.update("busy", b"3", stale))
        wait(bucket.delete("deleted"))
        wait(bucket.purge("purged"))
        content = secrets.token_bytes(1_500_000)
        wait(objects.put("report", content))
        move.cutover("*")
        move.assert_same("KV_settings", "OBJ_files")

        bucket = wait(move.new.js.create_key_value(bucket="settings", history=2))
        assert sorted(wait(bucket.keys())) == ["busy", "stable"]
        with suppress(KeyWrongLastSequenceError):
            wait(bucket.update("busy", b"lost", stale))
        newest = wait(bucket.update("busy", b"4", current))
        assert [entry.revision for entry in wait(bucket.history("busy"))] == [current, newest]
        wait(bucket.update("stable", b"2", stable))
        wait(bucket.create("purged", b"again"))
        assert wait(wait(move.new.js.object_store("files")).get("report")).data == content
        move.flotilla.assert_not_stored_or_printed(PASSWORD)


@scenario
def ttls_count_from_the_publish() -> None:
    with migration() as move:
        ttl_s = 45
        move.old.stream("ttl", allow_msg_ttl=True)
        published = time.monotonic()
        move.old.stream("aged", 1, max_age=ttl_s * SECOND)
        for ttl in ("never", "15s", "20s", f"{ttl_s}s", "1h"):
            move.old.publish("ttl.key", headers={"Nats-TTL": ttl})
        until("a message expires before the copy", lambda: 2 not in move.old.messages("ttl"))
        copied = time.monotonic()
        move.start()
        move.await_copy("ttl", "aged")
        until("a message expires in the mirror", lambda: 3 not in move.new.messages("ttl"))
        move.cutover("*")

        def remaining() -> list[int]:
            sequences = [*move.new.messages("ttl"), *move.new.messages("aged")]
            assert sequences == [1, 4, 5, 1] or time.monotonic() >= published + ttl_s, sequences
            return sequences

        until("two messages expire after the cutover", lambda: remaining() == [1, 5], ttl_s)
        assert time.monotonic() < copied + ttl_s


@scenario
def unusual_streams_arrive_whole() -> None:
    with migration() as move:
        old, new = move.old, move.new
        old.stream("empty")
        old.stream("purged", 3, first_seq=HIGH)
        old.do("STREAM.PURGE.purged")
        old.stream("full", 40, max_bytes=400, storage="memory")
        old.stream("sealed", 2)
        old.stream("sealed", verb="UPDATE", sealed=True)
        old.stream("ids", duplicate_window=3600 * SECOND, metadata={"team": "a"})
        old.publish("ids.a", b"\xff\0", {"Nats-Msg-Id": "one", "Nats-Expected-Last-Sequence": "0"})
        old.publish("ids.large", secrets.token_bytes(1 << 20))
        old.stream("headers")
        # nats.py sends neither a repeated header nor a name with a space.
        with socket.create_connection(("127.0.0.1", move.server.port)) as raw:
            block = b"NATS/1.0\r\nTag: a\r\nTag: b\r\ntwo words: c\r\n\r\n"
            raw.sendall(b'CONNECT {"headers":true,"user":"app","pass":"app"}\r\nHPUB headers.a %d %d\r\n%s\r\n'
                        % (len(block), len(block), block))
            until("the headers are stored", lambda: old.messages("headers"))
        old.stream("history", 2, max_msgs_per_subject=1)
        old.stream("sparse", 5)
        move.start()
        move.await_copy("empty", "purged", "full", "sealed", "ids", "headers", "sparse", "history")
        old.stream("history", verb="UPDATE", max_msgs_per_subject=3)
        old.fill("history", range(3, 9))
        assert "error" in json.loads(wait(new.client.request("ids.early", b"", 30)).data)

        # More deletions than NATS is asked to list.
        move.run.kill()
        for _ in range(101):
            wait(flood(old, "sparse.even", 1000))
        old.do("STREAM.PURGE.sparse", filter="sparse.even")
        old.stream("empty", verb="UPDATE", max_msgs=7)
        move.run.start()
        old.stream("added", 2)
        move.await_copy("added", "sparse")
        move.command("verify")

        assert "--no-rollback" in move.command("cutover", "--stream", "ids", status=1)
        assert "full: max_bytes is raised" in move.cutover("*")
        move.assert_same("empty", "purged", "full", "sealed", "ids", "headers", "sparse", "added", "history")
        assert base64.b64decode(new.messages("headers")[1]["hdrs"]) == block
        assert new.do("STREAM.INFO.sealed")["config"]["sealed"]
        new.stream("empty", max_msgs=7)
        new.stream("ids", duplicate_window=3600 * SECOND, metadata={"team": "a"})
        retry = new.publish("ids.a", b"", {"Nats-Msg-Id": "one"})
        assert retry.duplicate and retry.seq == 1
        assert new.publish("purged.a").seq == HIGH + 3
        move.command("rollback", "--stream", "ids", status=1)


async def flood(side: Side, subject: str, messages: int) -> None:
    for _ in range(messages - 1):
        await side.client.publish(subject)
    await side.js.publish(subject)


@scenario
def dangers_stop_only_their_stream() -> None:
    with migration() as move:
        old, new = move.old, move.new
        old.stream("taken", 1, max_msgs=1)
        new.stream("taken", 3)
        old.stream("refused", 1, republish={"src": ">", "dest": "out.>"})
        old.stream("short", 2, max_msgs=3)
        old.stream("queue", 1, retention="workqueue")
        old.stream("recreated", 2)
        old.stream("late", 2)
        misdirected = move.flotilla.spawn("migrate", "run", move.server.url, "--target", move.server.address)
        misdirected.await_output("the target is not Flotilla")
        misdirected.kill()
        move.start()
        move.await_copy("short", "queue", "recreated", "late")
        move.run.await_output("republish is not supported")
        move.run.await_output("name clash: Flotilla already has records in the JetStream stream taken")

        move.run.kill()
        old.fill("short", range(3, 10))
        old.fill("queue", [2, 3, 4])
        old.receives("queue", "workers", [1, 2, 3])
        old.do("STREAM.DELETE.recreated")
        old.stream("recreated", 5)
        move.run.start()
        until("the recreated stream is stopped", lambda: move.status("recreated")["stopped"])
        assert list(new.messages("recreated")) == [1, 2]
        move.await_copy("short", "queue")
        assert "--accept-gaps" in move.cutover("short", status=1)
        move.cutover("short", "--accept-gaps")

        move.server.stop()
        until("the lag is unknown", lambda: move.status("late")["lag"] is None)
        move.server.start()
        until("the copy resumes", lambda: move.status("late")["lag"] == 0 and old.client.is_connected)
        move.cutover("queue", "--stream", "late")
        move.assert_same("short", "queue", "late")

        for number in (3, 5):
            new.fill("late", [number])
            old.fill("late", [number + 1])
            until("the forgotten publisher is noticed", lambda: move.status("late")["stopped"])
            move.cutover("late", "--late")
            until("the problem is resolved", lambda: not move.status("late")["stopped"])
        new.receives("late", "audit", range(1, 7))
        assert new.state("late")["messages"] == 6 and new.state("taken")["messages"] == 3

        move.command("abort", "--stream", "recreated")
        move.await_copy("recreated")
        move.assert_same("recreated")


@scenario
def a_restarted_source_continues_unless_it_is_damaged() -> None:
    with migration() as move:
        old = move.old
        old.stream("updated", 2)
        old.stream("damaged", 2)
        move.start()
        move.await_copy("updated", "damaged")
        move.run.kill()
        old.publish("damaged.a", b"intact")
        old.fill("damaged", [4, 5])

        for limit in (10, 20):
            old.stream("updated", verb="UPDATE", max_msgs=limit)
            move.server.stop()
            until("the client disconnects", lambda: not old.client.is_connected)
            [block] = move.server.data.rglob("damaged/msgs/*.blk")
            block.write_bytes(block.read_bytes().replace(b"intact", b"broken"))
            move.server.start()
            until("the client reconnects", lambda: old.client.is_connected)
        move.run.start()
        move.cutover("updated")
        assert "offset 2" in move.cutover("damaged", "--timeout", "5s", status=1)


@scenario
def the_dry_run_names_what_blocks() -> None:
    server = Nats(USERS, "max_payload: 2MB")
    old = Side([server.address], user="app", password="app")
    old.stream("plain", 3)
    old.consumer("plain", "workers")
    old.stream("numbered", first_seq=9)
    old.consumer("numbered", "replay", replay_policy="original")
    old.do("STREAM.CREATE.copy", name="copy", mirror={"name": "plain"})
    wait(old.client.close())

    def verdicts(*flags: str, status: int) -> dict[str, str]:
        result = attempt("migrate", "run", server.url, "--dry-run", "-o", "json", *flags, env=READER)
        assert result.returncode == status and result.stdout, result
        return {item["name"]: item["verdict"] for item in json.loads(result.stdout)["items"]}

    expected = {"plain": "fits", "plain/workers": "fits", "numbered": "changes", "numbered/replay": "blocks",
                "copy": "blocks", "max_payload": "changes", "rollback": "changes", "users": "unknown"}
    found = verdicts("--source-http", f"http://{server.monitoring}", status=1)
    assert found == expected, found
    found = verdicts("--only", "pl*", "--source-user", "lister", status=0)
    assert found["plain/*"] == found["leaf nodes, gateways, WebSocket and MQTT"] == "unknown", found
    refused = attempt("migrate", "run", server.url, "--dry-run", "--source-user", "app", env=READER)
    assert "Authorization Violation" in refused.stderr and PASSWORD not in refused.stderr, refused

    server = Nats(USERS, f'leafnodes {{ remotes: [{{ url: "nats://{server.address}" }}] }}')
    assert verdicts("--source-http", f"http://{server.monitoring}", status=1)["leaf nodes"] == "blocks"

    server = Nats(f'authorization {{ token: "{PASSWORD}" }}')
    cli("migrate", "run", server.url, "--dry-run", env={"FLOTILLA_SOURCE_PASSWORD": PASSWORD})


with session():
    run_scenarios()
