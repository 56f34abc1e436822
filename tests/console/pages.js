// What the pages show of a cluster of three nodes with a slow consumer and dead letters. Each check builds on those before it.
const assert = require("node:assert/strict");
const { execFileSync, fork } = require("node:child_process");
const { address, run } = require("./browser");
const { nodes, v1, eventually, becomes, range, withDeadLetters } = require("./clients");

const MARKUP = `"'></textarea></title><img class=injected src=x>&lt;/../?#`;
const PAGES = `topics topic?topic=orders records?topic=orders tail?topic=orders record?topic=emails.dead groups
  group?group=billing queues queue?queue=emails queue?queue=emails.dead exchanges exchange?exchange=shop rafts operations
  connect produce?topic=orders redrive?queue=emails.dead&step=plan`.split(/\s+/);
let members;

// One record for each partition, ten minutes old.
const orders = (round) => ({
  topic: "orders",
  messages: range(12).map((partition) => ({
    partition,
    key: `customer-${round}-${partition}`,
    value: JSON.stringify({ order: round * 12 + partition, currency: "EUR" }),
    timestamp: String(Date.now() - 600_000),
  })),
});

run({
  async "an empty cluster shows code that connects to it"({ page, open, click, sees, admin, channel }) {
    await open("");
    for (const language of ["Java", "Go", "Shell", "Python", "JavaScript"]) {
      await click(language);
      await sees(nodes.map((node) => node.kafka).join(","));
      await sees(`@${nodes[0].amqp}`);
    }
    const programs = [];
    for (const button of await page.locator(".copy").all()) {
      await button.click();
      programs.push(await page.evaluate(() => navigator.clipboard.readText()));
    }
    for (const input of programs) {
      const options = { input, cwd: `${process.env.NODE_PATH}/..`, stdio: "pipe" };
      await eventually(() => execFileSync("node", ["--input-type=module"], options));
    }
    assert.equal((await channel.get("tasks", { noAck: true })).content.toString(), "Hello, Flotilla");
    await eventually(async () => assert((await admin.fetchTopicOffsets("hello")).some(({ high }) => high > 0)));
    await admin.createTopics({ topics: [{ topic: "orders", numPartitions: 12 }], waitForLeaders: false, timeout: 60_000 });
    members = [1, 2, 3].map((number) => fork("member.js", [`billing-${number}`]));
  },

  async "a queue shows the state of each message"({ page, open, rows, sees, card, channel }) {
    const bodies = range(40).map((number) => JSON.stringify({ to: `user${number}@example.org` }));
    await withDeadLetters(channel, "emails", bodies, 3);
    await channel.assertExchange("shop", "x-delayed-message", { arguments: { "x-delayed-type": "topic" } });
    for (const key of ["order.*", "user.#"]) await channel.bindQueue("emails", "shop", key);
    range(4).forEach(() => channel.publish("shop", "user.new", Buffer.from("later"), { headers: { "x-delay": 3.6e6 } }));
    await channel.prefetch(5);
    await channel.consume("emails", () => {}, { consumerTag: "mailer" });
    for (const node of range(3)) {
      await open("queue?queue=emails", node);
      await becomes(() => page.locator(".figures dd").allInnerTexts(), ["32", "5", "4", "3", "1"]);
      await becomes(async () => (await rows("Messages"))[0].slice(0, 3), ["3", "unacknowledged", "held by mailer"]);
    }
    const strip = () => page.locator(".strip rect").evaluateAll((all) => all.map((it) => it.classList[0][0]).join(""));
    await becomes(strip, `sssuuuuu${"r".repeat(32)}dddd`);
    await sees("Dead letters went to emails.dead");
    await sees("order.*", card("Bindings"));
    await page.locator(".strip a").last().click();
    await becomes(async () => (await rows("Messages")).map((row) => row.slice(0, 2)), [["43", "delayed"]]);
  },

  async "one click from the overview names the slow consumer"({ open, click, rows, sees, producer }) {
    await becomes(async () => (await v1("groups/billing")).members.map((member) => member.partitions), [4, 4, 4]);
    for (const round of range(5)) await producer.send(orders(round));
    await open("");
    await sees("The slowest consumer is billing-2");
    await click("Show consumers");
    const lags = async () => (await rows("Members")).map(([client, , , lag]) => `${client} ${lag}`);
    await becomes(lags, ["billing-1 0", "billing-2 slowest 20", "billing-3 0"]);
  },

  async "a search finds by offset, time, key, header and value"({ open, fill, click, rows, reloading, producer }) {
    const timestamp = String(Date.now());
    const needle = { partition: 7, key: "needle", value: "in hay", headers: { trace: "abc" }, timestamp };
    await producer.send({ topic: "orders", messages: [needle] });
    const keys = async () => (await rows()).map((row) => row[3] ?? row[0]);
    for (const fields of [{ from: "5" }, { from: `@${timestamp}` }, { key: "eed" }, { header: "trace=b" }, { value: "hay" }]) {
      await open("records?topic=orders");
      await fill(fields);
      await click("Search");
      await reloading(async () => assert.deepEqual(await keys(), ["needle", "1 record found. The search is complete."]));
    }
    await eventually(async () => {
      const endsWith = (text) => eventually(async () => assert.equal((await keys()).at(-1), text), 20_000);
      await open("records?topic=orders&from=earliest");
      await endsWith("50 records found. Find more");
      await click("Find more");
      await endsWith("61 records found. The search is complete.");
    });
    assert.equal(new Set(await keys()).size, 62);
  },

  async "the tail shows a new record, and both protocols' view of it"({ page, open, sees, card, producer }) {
    await open("tail?topic=orders");
    await sees("needle");
    await producer.send({ topic: "orders", messages: [{ partition: 0, key: "fresh", value: `a\r\n\n${MARKUP}` }] });
    await sees(MARKUP);
    assert.equal(await page.getByText("needle").count(), 1);
    await page.locator("tr", { hasText: "fresh" }).getByRole("link").click();
    await sees("fresh", card("As Kafka sees it"));
    await sees("header kafka.key", card("As AMQP sees it"));
  },

  async "every page fits a wide and a narrow window, light and dark"({ page, open }) {
    for (const path of ["", ...PAGES]) {
      await becomes(async () => (await open(path)).status(), 200);
      for (const [colorScheme, width] of [["dark", 375], ["light", 1280]]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 800 });
        const look = () => [
          document.documentElement.scrollWidth,
          getComputedStyle(document.body).backgroundColor.match(/\d+/) < 128 ? "dark" : "light",
          document.body.innerText.includes("whoever reaches this port"),
        ];
        await becomes(() => page.evaluate(look), [width, colorScheme, true]);
        const file = `${process.env.SCREENSHOTS}/${path.replace(/\W/g, "-") || "overview"}-${colorScheme}.png`;
        if (process.env.SCREENSHOTS) await page.screenshot({ path: file, fullPage: true });
      }
    }
  },

  async "one page follows offsets, lag, shares and owners while a member is killed"({ page, open, rows, click }) {
    await open("group?group=billing", 1);
    const course = async () => JSON.parse(`[${await page.getAttribute(".line2", "data-values")}]`);
    const owned = async () => (await rows("Members")).map((row) => row[2].split(" ").length);
    await becomes(owned, [4, 4, 4]);
    await eventually(async () => assert((await course()).at(-1) >= 20));
    members[1].kill("SIGKILL");
    await becomes(owned, [6, 6]);
    const isRead = ([, owner, committed, end]) => /^billing-[13]$/.test(owner) && committed === end && end >= 5;
    await becomes(async () => (await rows("Partitions")).filter(isRead).length, 12);
    await becomes(async () => (await course()).at(-1), 0);
    assert.equal(await page.locator("canvas").count(), 2);
    await click("24 hours");
    await eventually(async () => assert(Math.max(...(await course())) > 0));
  },

  async "a group with members can be rebalanced, and cannot be reset"({ page, open, click, reloading }) {
    const generation = async () => (await v1("groups/billing/rebalance", { dry_run: true })).before.generation;
    const before = await eventually(generation);
    await click("Rebalance");
    await reloading(async () => assert.match(await page.innerText("main"), /among 2 members/));
    await click("Rebalance group");
    await eventually(async () => assert((await generation()) > before));
    await open("reset-group?group=billing&position=0&step=plan");
    await reloading(async () => assert.match(await page.innerText("main"), /has 2 members .*stop them first/));
    members.forEach((member) => member.kill());
  },

  async "markup in names, keys, headers, tags and bodies is text"({ page, open, reloading, channel, producer }) {
    await withDeadLetters(channel, MARKUP, [MARKUP, MARKUP], 1, { arguments: { [MARKUP]: MARKUP } });
    await channel.assertExchange(MARKUP, "direct");
    await channel.bindQueue(MARKUP, MARKUP, MARKUP, { [MARKUP]: MARKUP });
    await channel.consume(MARKUP, () => {}, { consumerTag: MARKUP });
    const messages = [{ partition: 1, key: MARKUP, value: MARKUP, headers: { [MARKUP]: MARKUP } }];
    await producer.send({ topic: "orders", messages });
    const member = fork("member.js", [MARKUP, MARKUP]);
    const times = {
      "queue?queue=$": 10,
      "queue?queue=$.dead": 3,
      "queues?q=$": 2,
      "exchanges": 6,
      "exchange?exchange=$": 6,
      "records?topic=orders&key=$": 2,
      "record?topic=orders&partition=1&offset=5": 7,
      "publish?exchange=$&key=$&body=$": 1,
      "publish?exchange=$&key=$&body=$&step=plan": 3,
      "redrive?queue=$.dead&step=plan": 2,
      "topic?topic=$": 1,
      "group?group=$": 14,
      "groups": 1,
      "": 3,
    };
    for (const [path, least] of Object.entries(times)) {
      await open(path.replaceAll("$", encodeURIComponent(MARKUP)));
      await reloading(async () => assert((await page.innerText("main")).split(MARKUP).length > least));
      assert.equal(await page.locator(".injected").count(), 0);
    }
    member.kill();
  },

  async "bad parameters get words"() {
    const words = {
      "nothing": "There is no page",
      "group?group=%ff%00": "There is no group",
      "queue?queue=emails&from=x": "not a valid number",
      "queue?queue=emails&from=9223372036854775807": "No messages wait here",
      "queues?page=18446744073709551615": "emails",
      "record?topic=orders&offset=-9223372036854775808": "There is no record",
      "record?topic=__consumer_offsets": "There is no record",
      "tail?topic=orders&partition=12": "There is no partition",
      "records?topic=orders&from=soon": "a time ago such as 2h",
      [`records?topic=orders&key=${"k".repeat(5_000)}`]: "4096 bytes",
      "redrive?queue=emails&rate=0&step=plan": "not a valid number",
      "seek?queue=emails&position=45&step=plan": "past the end",
      "produce?topic=__consumer_offsets&step=plan": "is internal",
      "configure-topic?topic=orders&configs=colour=red&step=plan": "Unknown topic config name: colour",
      "configure-topic?topic=orders&configs=retention.hours=1&step=plan": "use retention.ms=3600000",
      "publish?key=nowhere&step=plan": "No queue would get",
      "drain?node=9": "There is no node",
    };
    for (const [path, text] of Object.entries(words)) {
      await eventually(async () => assert.match(await (await fetch(address(path))).text(), new RegExp(text), path));
    }
  },

  async "a page whose node dies says so and leads to the others"({ open, click, sees }) {
    await open("topics", 2);
    process.kill(nodes[2].pid, "SIGKILL");
    await sees("Node 3 does not answer");
    await click("Open node 1");
    await sees("Node 3 is missing");
    await sees("a node or a leader did not answer");
    await click("Show partitions");
    await sees("node 3: down");
  },
});
