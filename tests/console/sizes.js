// Large things on one node: pages stay small, paged and searchable. With FLOTILLA_LONG the sizes are full and the time counts.
const assert = require("node:assert/strict");
const { address, run } = require("./browser");
const { v1, eventually, becomes, range } = require("./clients");

const isLong = "FLOTILLA_LONG" in process.env;
const [TOPICS, QUEUES] = isLong ? [10_000, 5_000] : [60, 60];
const BINDINGS_EACH = isLong ? 10 : 2;
const name = (kind, number) => `${kind}-${String(number).padStart(5, "0")}`;

run({
  async "the cluster fills"({ admin, connection, channel }) {
    await channel.assertQueue("big");
    for (const body of [Buffer.alloc(16 << 20, "<"), Buffer.from("behind it")]) channel.sendToQueue("big", body);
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
      exchange?exchange=amq.topic&page=999 rafts?only=unwell records?topic=big records?topic=big&value=x record?topic=big`;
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

  async "a body of 16 MiB is cut, and a search passes it without moving the cursor"(t) {
    await t.open("record?topic=big");
    await t.sees("Body, 16.0 MiB");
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
