// Runs named checks in Chromium, in order. Any check also fails on a script error, a breach of the content policy, or a request to
// an address that is not a node's.
const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");
const { PATIENCE, nodes, connect, eventually, becomes } = require("./clients");

const address = (path, node = 0) => `http://${nodes[node].admin}/${path && `console/${path}`}`;

function helpers(page) {
  const card = (name) => page.locator(`section[aria-label="${name}"]`);
  const cells = (rows) => rows.map((row) => [...row.cells].map((cell) => cell.innerText.replace(/\s+/g, " ").trim()));
  return {
    page,
    card,
    open: (path, node) => page.goto(address(path, node)),
    sees: (text, within = page) => within.getByText(text).filter({ visible: true }).first().waitFor(),
    rows: (name) => (name ? card(name) : page).locator("tbody tr").evaluateAll(cells),
    async click(name) {
      await page.locator(`:is(a, button):text-is("${name}"):visible`).first().click();
      await page.waitForLoadState();
    },
    async fill(fields) {
      for (const [name, value] of Object.entries(fields)) {
        const field = page.locator(`[name="${name}"]:visible`);
        await (value.label ? field.selectOption(value) : field.fill(value));
      }
    },
    // For pages that do not renew themselves, and so keep what a change of leader did to them.
    reloading: (check) =>
      eventually(() =>
        eventually(check, 10_000).catch(async (error) => {
          await page.reload();
          throw error;
        }),
      ),
  };
}

// The open page fits a narrow dark window and a wide light one, and shows `text` in both.
async function fits(page, name, text) {
  for (const [colorScheme, width] of [["dark", 375], ["light", 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    const look = (text) => [
      document.documentElement.scrollWidth,
      getComputedStyle(document.body).backgroundColor.match(/\d+/) < 128 ? "dark" : "light",
      document.body.innerText.includes(text),
    ];
    await becomes(() => page.evaluate(look, text), [width, colorScheme, true]);
    const file = `${process.env.SCREENSHOTS}/${name.replace(/\W/g, "-") || "overview"}-${colorScheme}.png`;
    if (process.env.SCREENSHOTS) await page.screenshot({ path: file, fullPage: true });
  }
}

async function run(checks) {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium-headless-shell",
    args: [
      "--disable-background-networking",
      "--disable-gpu",
      "--no-proxy-server",
      "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ],
  });
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, permissions: ["clipboard-read"] });
  page.setDefaultTimeout(PATIENCE);
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack || error.message));
  page.on("console", (line) => /Content.Security.Policy/i.test(line.text()) && faults.push(line.text()));
  page.on("request", (sent) => nodes.some((node) => node.admin === new URL(sent.url()).host) || faults.push(sent.url()));
  const tools = { ...helpers(page), ...(await connect()) };
  for (const [name, check] of Object.entries(checks)) {
    const began = Date.now();
    try {
      await check(tools);
      assert.deepEqual(faults, []);
      console.log(`ok ${name} (${Date.now() - began} ms)`);
    } catch (error) {
      console.log(`FAIL ${name}: ${error.stack}\n${faults}\n${page.url()}\n${await page.innerText("body")}`);
      process.exitCode = 1;
      break;
    }
  }
  await browser.close();
  process.exit();
}

module.exports = { address, fits, run };
