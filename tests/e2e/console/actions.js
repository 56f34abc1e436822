// Every action: its plan changes nothing, and its confirmation does what the plan said, as clients see it.
const assert = require("node:assert/strict");
const amqp = require("amqplib");
const { ConfigResourceTypes } = require("kafkajs");
const { address, run } = require("./browser");
const { nodes, kafka, v1, eventually, becomes, range, withDeadLetters } = require("./clients");

const ready = (channel, queue) => async () => (await channel.checkQueue(queue)).messageCount;
const exists = (kind, name) => async () => (await v1(kind)).some((one) => (one.name ?? one.group) === name);

// Follows the link `name` to a plan with the words `plan`, and confirms. `read` must go from `before` to `after` only then.
async function act({ page, click, fill }, name, fields, plan, read, before, after) {
  await click(name);
  if (fields) await fill(fields);
  const answered = () => page.locator(".action:not(.htmx-request)").waitFor();
  // An action is refused while a leader changes, and is then reviewed again.
  await eventually(async () => {
    await answered();
    if (await page.locator("[value=plan]").count()) await click("Review");
    await page.locator("button[value=do], [role=alert]").waitFor();
    await answered();
    assert.match(await page.innerText(".action"), new RegExp(`^What will happen.*${plan}`, "s"));
    await becomes(read, before);
    await page.click("button[value=do]");
    assert.equal(await page.getAttribute(".action .notice:not(.warn)", "role"), "status");
  });
  await click("Continue");
  await becomes(read, after);
}

run({
  async "the keyboard alone creates a topic"({ page, open, sees, rows, card }) {
    const tabTo = async (text) => {
      await page.waitForLoadState();
      const isThere = (text) => [document.activeElement.innerText, document.activeElement.name].includes(text);
      for (let presses = 0; !(await page.evaluate(isThere, text)); presses++) {
        assert(presses < 60, `no way to ${text}`);
        await page.keyboard.press("Tab");
      }
    };
    const enter = async (text, result) => {
      await tabTo(text);
      await page.keyboard.press("Enter");
      await sees(result);
    };
    await open("");
    await enter("Skip to the content", "Overview");
    await enter("Create topic", "Review");
    for (const [name, text] of Object.entries({ name: "audit", partitions: "3", "configs.retention.ms": "36h" })) {
      await tabTo(name);
      await page.keyboard.type(text);
    }
    await enter("Review", "Creates topic audit with 3 partitions of 3 replicas");
    assert(!(await exists("topics", "audit")()));
    await enter("Create topic", "Created topic audit");
    await enter("Continue", "Live tail");
    await sees("36h", card("Configs"));
    await becomes(async () => (await rows("Partitions")).map((row) => row[4]), ["0", "0", "0"]);
  },

  async "set one config and restore another's default"(t) {
    const resources = [{ type: ConfigResourceTypes.TOPIC, name: "audit", configNames: ["retention.bytes", "retention.ms"] }];
    const values = async () =>
      (await t.admin.describeConfigs({ resources })).resources[0].configEntries.map((entry) => entry.configValue);
    const fields = { "configs.retention.bytes": "5 MiB", "configs.retention.ms": "" };
    await act(t, "Configure", fields, "36h.the default", values, ["-1", "129600000"], ["5242880", "604800000"]);
    await t.click("Configure");
    assert.equal(await t.page.inputValue('[name="configs.retention.bytes"]'), "5 MiB");
    assert.equal(await t.page.getAttribute('[name="configs.retention.ms"]', "placeholder"), "7d");
    await t.click("Review");
    await t.sees("Nothing changes");
  },

  async "change a config of the cluster, and of one node"(t) {
    const key = "log.retention.ms";
    const values = async () => (await v1("configs")).filter((it) => it.key === key).flatMap((it) => [it.value, it.nodes]);
    await t.open(`configs?q=${key}`);
    await act(t, "Change", { [`configs.${key}`]: "8d" }, "the default.8d", values, ["604800000", {}], ["691200000", {}]);
    await t.open(`configs?q=${key}&node=2`);
    await act(t, "Change", { [`configs.${key}`]: "9d" }, "9d", values, ["691200000", {}], ["691200000", { 2: "777600000" }]);
  },

  async "a virtual host with a policy and a connection"(t) {
    const definitions = async () => (await v1("policies")).map((policy) => policy.definition);
    await t.open("vhosts");
    await act(t, "Create virtual host", { name: "shop" }, "virtual host “shop”", exists("vhosts", "shop"), false, true);
    await t.click("Policies");
    const policy = { name: "p", vhost: "shop", "arguments.message-ttl": "1h", "arguments.dead-letter-exchange": '""' };
    const kept = { "dead-letter-exchange": "", "ha-mode": "all" };
    const first = [{ ...kept, "message-ttl": 3_600_000 }];
    await act(t, "Create policy", { ...policy, arguments: "ha-mode=all" }, "Creates the policy p", definitions, [], first);
    await act(t, "Change", { "arguments.message-ttl": "" }, "Replaces the policy p", definitions, first, [kept]);
    await act(t, "Delete", null, "Deletes the policy", definitions, [kept], []);

    let closed = "";
    const client = await amqp.connect(`amqp://${nodes[1].amqp}/shop`, { clientProperties: { connection_name: "till" } });
    client.on("error", () => {}).on("close", (error) => (closed = error.message));
    await t.click("Connections");
    await t.click("till");
    await act(t, "Close", null, "Closes the connection", () => closed.includes("by an operator"), false, true);
    await t.click("Virtual hosts");
    await act(t, "Delete", null, "Deletes 0 queues", exists("vhosts", "shop"), true, false);
  },

  async "produce"(t) {
    const end = async () => (await t.admin.fetchTopicOffsets("audit")).find(({ partition }) => partition === 1).high;
    for (const node of range(3)) {
      await t.open("topic?topic=audit", node);
      const fields = { partition: "1", key: "k", headers: "from=console", body: "\ntwo\nlines €" };
      await act(t, "Produce", fields, "to partition 1 of audit", end, `${node}`, `${node + 1}`);
      assert.equal(await t.page.textContent("pre"), fields.body);
      await t.sees("header from");
    }
  },

  async "produce a tombstone, which differs from an empty value"(t) {
    await v1("topics", { name: "prices", partitions: 1 });
    const end = async () => (await t.admin.fetchTopicOffsets("prices"))[0].high;
    for (const [offset, label, plan] of [[0, "the body", "this record"], [1, "null (tombstone)", "a tombstone"]]) {
      await t.open("topic?topic=prices");
      await act(t, "Produce", { key: "k", content: { label } }, `Appends ${plan}`, end, `${offset}`, `${offset + 1}`);
    }
    await t.open("records?topic=prices");
    await t.reloading(async () => assert.deepEqual(await t.page.locator("td.value").allInnerTexts(), ["null", ""]));
    await t.admin.deleteTopics({ topics: ["prices"], timeout: 60_000 });
  },

  async "neither a link nor a plain form nor another origin confirms"() {
    const path = address("delete-topic?topic=audit&step=do");
    const post = async (headers) =>
      (await fetch(path, { method: "POST", headers, body: new URLSearchParams({ step: "do" }) })).status;
    assert.match((await fetch(path)).headers.get("content-security-policy"), /^default-src 'none'/);
    assert.equal(await post({}), 403);
    assert.equal(await post({ "hx-request": "true", origin: new URL(address("", 1)).origin }), 403);
    assert(await exists("topics", "audit")());
  },

  async "reset and delete a group"(t) {
    const group = { groupId: "auditors", topic: "audit" };
    await eventually(() => t.admin.setOffsets({ ...group, partitions: [{ partition: 1, offset: "2" }] }));
    const offset = async () => (await v1("groups/auditors")).partitions.find((row) => row.partition === 1).committed;
    for (const [node, position, before, after] of [[0, "latest", 2, 3], [1, "1h", 3, 0], [2, "1", 0, 1]]) {
      await t.open("group?group=auditors", node);
      await act(t, "Reset offsets", { position }, "Sets the offsets", offset, before, after);
    }
    await act(t, "Delete", null, "Deletes the group", exists("groups", "auditors"), true, false);
  },

  async "create, bind, publish, purge, seek, unbind and delete"(t) {
    const jobs = ready(t.channel, "jobs");
    const bindings = async () => (await v1("bindings")).length;
    const binding = { destination: "jobs", key: "new" };
    await t.open("queues");
    const queue = { name: "jobs", "arguments.x-max-length": "77" };
    await act(t, "Create queue", queue, "durable queue jobs", exists("queues", "jobs"), false, true);
    assert.deepEqual((await v1("queues"))[0].arguments, { "x-max-length": 77 });
    await t.click("Exchanges");
    await act(t, "Create exchange", { name: "work" }, "direct exchange work", exists("exchanges", "work"), false, true);
    await act(t, "Bind", binding, "Adds this binding", bindings, 0, 1);
    const message = { key: "new", headers: "a=b", body: "job", "properties.priority": "3", "properties.expiration": "1h" };
    await act(t, "Publish", message, "message to 1 queue", jobs, 0, 1);
    await act(t, "Purge", null, "Deletes 1 message", jobs, 1, 0);
    await act(t, "Seek", { position: "earliest" }, "to offset 0", jobs, 0, 1);
    const { content, properties } = await t.channel.get("jobs", { noAck: true });
    const { headers, priority, expiration, deliveryMode } = properties;
    assert.deepEqual([`${content}`, headers.a, priority, expiration, deliveryMode], ["job", "b", 3, "3600000", 2]);
    await t.click("work");
    await act(t, "Unbind", null, "Removes this binding", bindings, 1, 0);
    // These two bindings look alike, and each link removes its own.
    for (const id of [5, "5"]) await t.channel.bindQueue("jobs", "work", "", { id });
    const ids = async () => (await v1("bindings")).map((binding) => binding.arguments.id);
    await becomes(() => t.page.locator(".unbind").count(), 2);
    await act(t, "Unbind", null, "id=5", ids, [5, "5"], ["5"]);
    await act(t, "Delete", null, "Deletes the exchange", exists("exchanges", "work"), true, false);
    await t.open("queue?queue=jobs");
    await act(t, "Delete", null, "Deletes the queue", exists("queues", "jobs"), true, false);
  },

  async "a redrive keeps to its count, target and rate"({ open, click, fill, sees, channel }) {
    await withDeadLetters(channel, "emails", range(9).map(String), 9);
    await channel.assertQueue("parked");
    await open("redrive?queue=emails.dead&to=emails&step=plan");
    await click("Change");
    await fill({ count: "6", to: "parked", rate: "2" });
    await click("Review");
    await sees("Moves 6 messages at 2 per second");
    const began = Date.now();
    await click("Redrive");
    await sees("Moved 6 of 6 messages");
    assert(Date.now() - began >= 1_500);
    await becomes(ready(channel, "parked"), 6);
  },

  async "three clicks tell why messages died, and either queue redrives them"({ open, click, sees, rows, reloading, channel }) {
    await open("");
    await sees("emails.dead contains 3 dead letters");
    await click("See why");
    await sees("rejected by a consumer in emails");
    await click("Redrive");
    await reloading(async () => assert.deepEqual(await rows(), [["emails", "3"]]));
    await open("queue?queue=emails");
    await click("Redrive");
    await reloading(async () => assert.deepEqual(await rows(), [["emails", "3"]]));
    await click("Redrive");
    await becomes(ready(channel, "emails"), 3);
    await becomes(ready(channel, "emails.dead"), 0);
  },

  async "move messages to another queue"(t) {
    await t.open("queue?queue=parked");
    await act(t, "Move", { to: "emails", count: "2" }, "Moves 2 messages", ready(t.channel, "parked"), 6, 4);
  },

  async "seek and delete a named cursor"(t) {
    await v1("cursors/parked/archive", {});
    const unread = async () => (await v1("cursors/parked/archive")).figures.unread;
    await t.open("cursor?stream=parked&cursor=archive");
    await act(t, "Seek", { position: "4" }, "2 unread messages instead of 6", unread, 6, 2);
    await act(t, "Redrive", null, "Makes 0 dead messages unread", unread, 2, 2);
    await act(t, "Delete", null, "Deletes the cursor with 0 pending", exists("cursors", "archive"), true, false);
  },

  async "abort a transaction"(t) {
    await t.admin.createTopics({ topics: [{ topic: "receipts" }], waitForLeaders: false, timeout: 60_000 });
    const producer = kafka().producer({ transactionalId: "<till>", maxInFlightRequests: 1, transactionTimeout: 600_000 });
    await producer.connect();
    await (await producer.transaction()).send({ topic: "receipts", messages: [{ value: "void", partition: 0 }] });
    const values = async () => (await t.open("records?topic=receipts"), (await t.rows()).slice(0, -1).map((row) => row[4]));
    await becomes(values, ["open void"]);

    await t.click("Transactions");
    await becomes(async () => (await t.rows("Partitions blocked by open transactions")).map((row) => row.slice(0, 2)), [["receipts-0", "<till>"]]);
    const state = async () => (await v1("transactions?all=true"))[0].state;
    await act(t, "Abort", null, "open transaction in 1 partition", state, "Ongoing", "CompleteAbort");
    await t.sees("No partition has an open transaction");
    await becomes(values, ["aborted void"]);
    await t.open("record?topic=receipts&offset=0");
    await t.sees("transaction is aborted");
    await producer.disconnect();
  },

  async "drain, undrain and rebalance"(t) {
    const first = (field) => async () => (await v1("nodes"))[0][field];
    await t.open("");
    await act(t, "Drain", null, "Node 1 transfers", first("duty"), "serving", "drained");
    await t.sees("finished", t.page.locator("section", { hasText: "Drain node 1" }));
    await t.click("Overview");
    await act(t, "Undrain", null, "may lead partitions", first("duty"), "drained", "serving");
    const replicaAssignment = range(6).map((partition) => ({ partition, replicas: [2] }));
    await t.admin.createTopics({ topics: [{ topic: "skewed", replicaAssignment }], waitForLeaders: false, timeout: 60_000 });
    for (const _ of range(4)) {
      const messages = range(6).map((partition) => ({ partition, value: Buffer.alloc(900_000) }));
      await t.producer.send({ topic: "skewed", messages });
    }
    await t.click("Operations");
    const state = async () => (await v1("operations")).find(({ kind }) => kind === "rebalance")?.state;
    await act(t, "Rebalance", null, "pinned partitions?: skewed", state, undefined, "running");
    await act(t, "Pause", null, "no further moves", state, "running", "paused");
    await act(t, "Resume", null, "resumes", state, "paused", "running");
    await act(t, "Cancel", null, "reverts", state, "running", "cancelled");
  },

  async "a plan draws each node's load, and can spread the traffic"(t) {
    await t.open("rebalance");
    await t.fill({ what: { label: "traffic" } });
    await t.click("Review");
    await t.sees("Spreads the leaders of busy partitions");
    const cells = (await t.rows()).slice(0, 3);
    const row = /^Node \d,(\d+ → \d+,){2}\S+ \w+ → \S+ \w+,\d+% → \d+%,\S+ \w+\/s → \S+ \w+\/s$/;
    for (const node of range(3)) assert.match(cells[node].join(), row);
    const replicas = cells.flatMap((cell) => cell[1].split(" → ").map(Number));
    const bars = t.page.locator(".loads td:nth-child(2) rect[class]");
    const widths = await bars.evaluateAll((all) => all.map((bar) => bar.getAttribute("width")));
    assert.deepEqual(widths, replicas.map((count) => `${Math.ceil((100 * count) / Math.max(...replicas))}%`));
  },

  async "pause and enable the automation, and unpin partitions"(t) {
    const enabled = async () => (await v1("automation")).enabled;
    const pins = async () => (await v1("pins")).length;
    await t.open("operations");
    await act(t, "Pause automation", null, "stops repairing", enabled, true, false);
    await t.sees("paused", t.card("Automation"));
    await act(t, "Enable automation", null, "rebuilds the replicas", enabled, false, true);
    await t.card("Automation").getByText("6 pinned partitions").click();
    await act(t, "Unpin", null, "partition skewed-0 again", pins, 6, 5);
    await t.card("Automation").getByText("5 pinned partitions").click();
    await act(t, "Unpin all", null, "5 partitions again", pins, 5, 0);
  },

  async "delete a topic"(t) {
    await t.open("topic?topic=audit");
    await act(t, "Delete", null, "Deletes 3 partitions", exists("topics", "audit"), true, false);
  },
});
