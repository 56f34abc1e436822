// Redis streams, JetStream streams and buckets in the words of their clients, with the menu and the search.
const assert = require("node:assert/strict");
const { fits, run } = require("./browser");
const { nodes, redis, nats, eventually, becomes, range } = require("./clients");

// Markup that can be a word of a subject and the name of a Redis client, and markup that can name a NATS consumer.
const MARKUP = `"'><img/class=injected/src=x>&lt;`;
const OPEN_TAG = `"'<b&lt;`;
const PAGES = `streams buckets queues vhosts queue?queue=orders queue?queue=SHOP queue?queue=KV_settings
  queue?queue=KV_settings&filter=colour records?topic=orders record?topic=orders record?topic=orders&offset=2
  cursor?stream=orders&cursor=packers cursor?stream=SHOP&cursor=billing exchange?exchange=amq.nats
  delete-queue?queue=KV_settings search?find=s consumers connections`.split(/\s+/);
let command;
let request;

const consumer = (name) => ({ stream_name: "SHOP", config: { durable_name: name, ack_policy: "explicit" } });
// The chosen cells of each row, without the line below the rows.
const cells = (rows, ...columns) => rows.filter((row) => row.length > 1).map((row) => columns.map((at) => row[at]));

run({
  async "a Redis stream shows ids, fields, groups and pending entries"({ open, click, rows, sees, reloading }) {
    command = await redis();
    await command("CLIENT", "SETNAME", MARKUP);
    for (const number of [1, 2, 3]) await command("XADD", "orders", `${number}-1`, "item", `book-${number}`, "count", "2");
    await command("XDEL", "orders", "2-1");
    await command("XGROUP", "CREATE", "orders", "packers", "0");
    await command("XREADGROUP", "GROUP", "packers", "ann", "COUNT", "1", "STREAMS", "orders", ">");

    const entries = [["3-1", "item=book-3 count=2"], ["1-1", "item=book-1 count=2"]];
    await open("");
    await click("Streams");
    await becomes(async () => cells(await rows(), 0, 1, 2), [["orders", "Redis stream", "2"]]);
    await click("orders");
    await becomes(async () => cells(await rows("Entries"), 0, 2), entries);
    await becomes(async () => cells(await rows("Groups"), 0, 3, 4), [["packers", "1", "1"]]);
    await click("packers");
    await becomes(async () => cells(await rows("Messages"), 0, 1, 2, 5)[0], ["1-1", "pending", "ann", entries[1][1]]);

    for (const path of ["records?topic=orders", "records?topic=orders&header=item", "tail?topic=orders"]) {
      await open(path);
      await reloading(async () => assert.deepEqual(cells(await rows(), 0, 2).sort(), entries.toSorted()));
    }
    assert.equal((await open("record?topic=orders&offset=1")).status(), 404);
    await sees("no record at offset 1");
  },

  async "a JetStream stream shows subjects, config, messages and consumers"({ page, open, click, rows, sees, card }) {
    request = await nats(MARKUP);
    await request("$JS.API.STREAM.CREATE.SHOP", { subjects: ["shop.>"], max_age: 7_200e9 });
    for (const region of ["eu", "us", "eu"]) await request(`shop.${region}`, `sold in ${region}`);
    await request("$JS.API.CONSUMER.CREATE.SHOP.billing", consumer("billing"));

    await open("queue?queue=SHOP");
    await eventually(async () => assert.match(await card("Config").innerText(), /subjects\s+shop\.>.*max_age\s+2h/s));
    await becomes(async () => cells(await rows("Consumers"), 0, 3), [["billing", "3"]]);
    await click("shop.eu");
    await becomes(async () => cells(await rows("Messages"), 0, 1), [["3", "shop.eu"], ["1", "shop.eu"]]);
    await open("exchange?exchange=amq.nats&q=shop.%3E");
    await sees("shop.>", card("Bindings"));
    assert.equal(await page.locator('main a:is([href^="unbind"], [href^="delete"])').count(), 0);
  },

  async "a bucket shows its keys page by page, and a key's history with its deletion"({ open, click, rows, sees }) {
    const config = { subjects: ["$KV.settings.>"], max_msgs_per_subject: 5, allow_rollup_hdrs: true, deny_delete: true };
    await request("$JS.API.STREAM.CREATE.KV_settings", config);
    await request("$KV.settings.colour", "red");
    for (const number of range(50)) await request(`$KV.settings.user.${number}`, "on");
    await request("$KV.settings.colour", "", "KV-Operation: DEL");

    await open("queues");
    await sees("No queues found");
    await click("1 bucket");
    await click("KV_settings");
    await becomes(async () => cells(await rows("Keys"), 0, 1, 2)[0], ["colour", "52", "delete"]);
    await click("Older");
    await becomes(async () => cells(await rows("Keys"), 0), [["user.0"]]);
    await click("Newest");
    await click("colour");
    await becomes(async () => cells(await rows("History of the key"), 1, 2, 4), [["52", "delete", ""], ["1", "put", "red"]]);
    await click("Delete");
    await sees("Deletes the bucket");
  },

  async "the menu has groups, and one search finds a name of any kind"({ page, open, fill, rows }) {
    await open("");
    assert.deepEqual(await page.locator("nav .group > span").allTextContents(), ["Data", "Consumers", "Routing", "Cluster", "Access"]);
    for (const [find, found] of [
      ["kv_SET", ["KV_settings", "bucket"]],
      ["pack", ["packers", "group"]],
      ["bill", ["billing", "consumer"]],
      ["q.nats", ["amq.nats", "exchange"]],
      ["node 1", ["node 1", "node"]],
    ]) {
      await fill({ find });
      await Promise.all([page.waitForURL((url) => url.searchParams.get("find") === find), page.keyboard.press("Enter")]);
      await becomes(async () => cells(await rows(), 0, 1)[0], found);
    }
    await open("cursors");
    assert.equal(await page.innerText("nav [aria-current]"), "Consumers");
  },

  async "the lists of consumers and of connections have every door"({ open, click, rows, sees }) {
    await open("");
    await click("Consumers");
    for (const name of ["packers", "billing"]) await sees(name);
    await click("Connections");
    await becomes(async () => [...new Set(cells(await rows("Open connections"), 1).flat())].sort(), ["amqp", "kafka", "nats", "redis"]);
  },

  async "each of these pages fits a wide and a narrow window, light and dark"({ page, open }) {
    for (const path of PAGES) {
      await becomes(async () => (await open(path)).status(), 200);
      await fits(page, `kinds-${path}`, "anyone who can reach this port");
    }
  },

  async "markup in fields, subjects, keys, names and the search term is text"({ page, open, reloading }) {
    await command("XADD", MARKUP, "1-1", MARKUP, MARKUP, "a", "1");
    await command("XGROUP", "CREATE", MARKUP, MARKUP, "0");
    await command("XREADGROUP", "GROUP", MARKUP, MARKUP, "STREAMS", MARKUP, ">");
    await request(`shop.${MARKUP}`, MARKUP);
    await request(`$KV.settings.${MARKUP}`, MARKUP);
    await request(`$JS.API.CONSUMER.CREATE.SHOP.${OPEN_TAG}`, consumer(OPEN_TAG));

    for (const [path, least, text = MARKUP] of [
      ["streams", 1],
      ["queue?queue=$", 4],
      ["cursor?stream=$&cursor=$", 7],
      ["queue?queue=SHOP", 2],
      ["queue?queue=SHOP", 1, OPEN_TAG],
      ["record?topic=SHOP&offset=3", 2],
      ["queue?queue=KV_settings", 2],
      ["queue?queue=KV_settings&filter=$", 3],
      ["search?find=$", 4],
      ["consumers", 2],
      ["consumers", 1, OPEN_TAG],
      ["connections", 2],
    ]) {
      await open(path.replaceAll("$", encodeURIComponent(MARKUP)));
      await reloading(async () => assert((await page.innerText("main")).split(text).length > least, path));
      assert.equal(await page.locator(".injected").count(), 0);
    }
  },

  async "lists and titles name a stream as its clients do, and only its topic's page has Kafka's name"(t) {
    await command("XADD", "jobs:eu", "1-1", "a", "1");
    await t.open("topics?q=jobs:eu");
    await becomes(async () => cells(await t.rows(), 0, 1), [["jobs:eu", "Redis stream jobs:eu"]]);
    await t.click("jobs:eu");
    await t.sees("Topic of Redis stream jobs:eu");
    await t.sees(/^queue-jobs-eu-[0-9a-f]{16}$/);
    await fits(t.page, "kinds-generated-name", "Kafka clients know the topic as");
    await t.open("rafts?q=jobs:eu");
    await t.click("jobs:eu");
    await becomes(async () => cells(await t.rows("Entries"), 0), [["1-1"]]);
  },

  async "the overview shows the archive and its age once it is on"({ page, open, card, sees }) {
    await open("");
    assert.equal(await card("Archive").count(), 0);
    const put = { method: "PUT", headers: { "content-type": "application/json" }, body: '{"every_ms": 10000}' };
    assert.equal((await fetch(`http://${nodes[0].admin}/v1/archive`, put)).status, 200);
    await sees("a recovery point every 10s, kept for 7d", card("Archive"));
    await sees(/^\d+ seconds?$/, card("Archive"));
    await fits(page, "archive", "last point");
  },
});
