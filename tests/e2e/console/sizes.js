// Large things on one node: pages stay small, paged and searchable. With FLOTILLA_LONG the sizes are full and the time counts.
const assert = require("node:assert/strict");
const { address, run } = require("./browser");
const { v1, eventually, becomes, range } = require("./clients");

const isLong = "FLOTILLA_LONG" in process.env;
const [TOPICS, QUEUES] = isLong ? [10_000, 5_000] : [60, 60];
const BINDINGS_EACH = isLong ? 10 : 2;
const BIG = Buffer.alloc(16 << 20, "<<<<<<0");
const name = (kind, number) => `${kind}-${String(number).padStart(5, "0")}`;

run({
  async "the cluster fills"({ admin, connection, channel }) {
    await channel.assertQueue("big");
    for (const body of [BIG, Buffer.from("behind it")]) channel.sendToQueue("big", body);
    await channel.waitForConfirms();
    for (const batch of range(TOPICS / 20)) {
      const topics = range(20).map((number) => ({ topic: name("topic", batch * 20 + number), numPartitions: 1 }));
      await admin.createTopics({ topics, waitForLeaders: false, timeout: 60_000 });
    }
    const queues = range(QUEUES).map((number) => name("queue", number)).values();
    const declare = async () => {
      const channel = await connection.createChannel();
      for (const queue of queues) {
        await channel.assertQueue(queue);
        for (const key of range(BINDINGS_EACH)) await channel.bindQueue(queue, "amq.topic", `${queue}.${key}`);
      }
    };
    await Promise.all(range(20).map(declare));
  },

  async "pages are small and quick"() {
    const paths = `topics topics?q=59 topic?topic=big queues queues?q=59 queue?queue=big exchanges exchanges?q=59 rafts
      exchange?exchange=amq.topic&page=999 rafts?only=unwell records?topic=big records?topic=big&value=x record?topic=big
      record?topic=big&view=Hex topics?sort=-Size queues?sort=-Ready rafts?sort=-Committed rafts?sort=-Raft%20group
      node?node=1 connections channels policies vhosts configs consumers streams search?find=59`;
    const slow = [];
    for (const path of ["", ...paths.split(/\s+/)]) {
      const times = [];
      for (const _ of range(isLong ? 5 : 1)) {
        await eventually(async () => {
          const began = Date.now();
          const response = await fetch(address(path));
          assert(response.ok && (await response.text()).length < 300_000, path);
          times.push(Date.now() - began);
        });
      }
      const median = times.sort((one, other) => one - other)[times.length >> 1];
      if (isLong) console.log(`${median} ms ${path || "overview"}`);
      if (isLong && median >= 500) slow.push(path);
    }
    assert.deepEqual(slow, []);
  },

  async "lists are paged and filtered"({ page, open, click, fill, sees }) {
    for (const [path, kind, item, matches] of [
      ["topics", "topic", "tbody tr", 1],
      ["queues", "queue", "tbody tr", 1],
      ["rafts", "topic", "tbody tr", 1],
      ["exchange?exchange=amq.topic", "queue", ".tree li", BINDINGS_EACH],
    ]) {
      await open(path);
      assert.equal(await page.locator(item).count(), 50);
      await click("Next");
      await sees(/^51 to/);
      await fill({ q: name(kind, 59).toUpperCase() });
      await page.keyboard.press("Enter");
      await becomes(() => page.locator(item).count(), matches);
      await page.waitForLoadState();
    }
  },

  async "a table sorts all its rows, and keeps the order while it pages and filters"({ open, click, fill, rows, page, producer }) {
    const last = name("topic", TOPICS - 1);
    const first = async () => (await rows())[0][0];
    await producer.send({ topic: last, messages: range(3).map(() => ({ value: "x" })) });
    await open("topics");
    await click("Offsets");
    await becomes(async () => (await rows()).slice(0, 2).map((row) => [row[0], row[4]]), [[last, "3"], ["big", "2"]]);
    await click("Topic");
    await becomes(first, "big");
    await click("Topic");
    await becomes(first, last);
    await click("Next");
    await becomes(first, name("topic", TOPICS - 51));
    await fill({ q: "topic-0000" });
    await page.keyboard.press("Enter");
    await becomes(first, name("topic", 9));
  },

  async "pages of records neither skip nor repeat, through gaps and times out of order"(t) {
    const configs = { "cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0.01" };
    await v1("topics", { name: "table", partitions: 2, configs });
    // Every tenth key stays, and partition 1 has a long gap.
    const record = (partition, number) => ({
      partition,
      key: number % 10 || (partition && number > 50 && number < 550) ? "replaced" : `${number}`,
      value: "v".repeat(500),
      timestamp: String(Date.now() - ((number * 7919) % 1000) * 1000),
    });
    for (const batch of range(20)) {
      const messages = range(60).map((at) => record(at % 2, batch * 30 + (at >> 1)));
      await t.producer.send({ topic: "table", messages });
    }
    const walk = async (link) => {
      const seen = [];
      for (;;) {
        seen.push(...(await t.rows()).slice(0, -1).map(([partition, offset]) => `${partition}-${offset}`));
        const next = t.page.getByRole("link", { name: link, exact: true });
        if (!(await next.count())) return seen.sort();
        await t.page.goto(await next.evaluate((it) => it.href));
      }
    };
    await eventually(async () => {
      const { records, resume } = await v1("topics/table/records?limit=1000");
      assert(resume === null && records.length > 70 && records.length < 250, `${records.length} records`);
      const all = records.map(({ partition, offset }) => `${partition}-${offset}`).sort();
      await t.open("records?topic=table");
      assert.deepEqual(await walk("Older"), all);
      assert.deepEqual(await walk("Newer"), all);
    });
    await t.open("record?topic=table&partition=1&offset=550");
    await t.click("Older");
    await t.sees(/table-1, offset 50$/);
    await t.click("Newer");
    await t.sees("table-1, offset 550");
  },

  async "a body of 16 MiB is cut, and a search passes it without moving the cursor"(t) {
    await t.open("record?topic=big");
    await t.sees("Body, 16.0 MiB");
    assert(BIG.equals(Buffer.from(await (await fetch(address("download?topic=big"))).arrayBuffer())));
    await t.open("records?topic=big&value=behind");
    await t.reloading(async () => assert.equal((await t.rows())[0][4], "behind it"));
    const { counts, traffic } = (await v1("queues"))[0].standing;
    assert.deepEqual([counts.ready, traffic.delivered], [2, 0]);
  },

  async "neither pages nor the history wake a partition"({ page, open, sees }) {
    await open("rafts?q=queue-00000");
    await sees("sleeping");
    await open("queue?queue=queue-00000");
    const samples = () => page.getAttribute(".line2", "data-values");
    const before = await samples();
    let woke = false;
    await eventually(async () => {
      woke ||= (await (await fetch(address("rafts?q=queue-00000"))).text()).includes("awake");
      assert.notEqual(await samples(), before);
    });
    assert(!woke);
  },
});
