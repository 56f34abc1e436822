// The browser's part of sso.py. The argument is the URL of the proxy.
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { chromium } = require("playwright-core");

const proxy = process.argv[2];
// Longer than the 20 s of an ID token and the 30 s of leeway.
const RENEWALS_MS = 55_000;

const flotilla = (words) => execFileSync(process.env.FLOTILLA_BIN, words.split(" "));
const sees = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
const press = (page, name) => page.getByRole("button", { name }).click();

async function signIn(browser, account) {
  // The proxy's certificate is self-signed.
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  context.setDefaultTimeout(60_000);
  const page = await context.newPage();
  await page.goto(proxy);
  await press(page, "Sign in with");
  await page.fill("[name=login]", account);
  await press(page, "Sign in");
  await page.waitForURL(`${proxy}/`);
  return page;
}

async function addUser(page) {
  const rejected = await page.reload();
  assert.equal(rejected.status(), 401);
  assert.match(await rejected.headerValue("www-authenticate"), /^Bearer/);
  const [, command] = (await rejected.text()).match(/`flotilla (user add [^`]+)`/);
  flotilla(`${command.replace("NAME", "ann")} --role viewer`);
  await page.reload();
  await sees(page, "Logged in as ann");
}

async function createTopic(page) {
  assert.equal((await page.goto(`${proxy}/console/create-topic`)).status(), 403);
  flotilla("user role ann admin");
  flotilla("acl allow ann all --topic orders");
  await page.reload();
  await page.fill("[name=name]", "orders");
  await press(page, "Review");
  await press(page, "Create");
  await page.locator(".action .notice.good").waitFor();
}

async function outlastFirstToken(page) {
  await page.goto(`${proxy}/console/access`);
  await sees(page, "with email=ann@example.com");
  for (const end = Date.now() + RENEWALS_MS; Date.now() < end; ) {
    assert.equal((await page.waitForResponse("**/console/status")).status(), 200);
  }
}

async function logOut(page) {
  await page.goto(`${proxy}/console/topics`);
  flotilla("user set ann --no-issuer");
  await sees(page, "Your session has ended");
  flotilla("user set ann --issuer people --subject ann@example.com");
  await page.getByText("Your session has ended").waitFor({ state: "hidden" });

  await page.getByRole("link", { name: "Log out" }).click();
  await sees(page, "Sign in with");
  assert.equal((await page.goto(`${proxy}/v1/topics`)).status(), 401);
}

// The proxy then responds with its sign-in page, which must not replace a part of the open page.
async function loseCookie(page) {
  await page.goto(`${proxy}/console/topics`);
  await press(page, "Sign in with");
  await sees(page, "Logged in as ann");
  await page.context().clearCookies();
  await sees(page, "Your session has ended");
  await sees(page, "orders");
}

async function main() {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium-headless-shell",
    args: [
      "--disable-background-networking",
      "--disable-gpu",
      "--no-proxy-server",
      `--host-resolver-rules=MAP ${new URL(proxy).hostname} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`,
    ],
  });
  try {
    const page = await signIn(browser, "ann");
    for (const step of [addUser, createTopic, outlastFirstToken, logOut, loseCookie]) {
      await step(page);
      console.log(`ok ${step.name}`);
    }
    await sees(await signIn(browser, "unverified"), "the token is invalid");
  } catch (error) {
    const page = browser.contexts().at(-1).pages()[0];
    console.log(`FAIL ${error.stack}\n${page.url()}\n${await page.innerText("body")}`);
    process.exitCode = 1;
  }
  await browser.close();
}

main();
