// node live_map.js URL FOLDER: uses the live map of the stack in live_map.rs in Chromium, and saves screenshots in the folder.
// The empty map and the one of 300 services are drawn from reports that this script makes.
const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");

const [url, folder] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>";

/** A report with stacks of ten services, each on a network of its own. */
function report(services) {
  const party = (n) => {
    const name = n ? `stack${Math.floor(n / 10)}_service${n % 10}` : MARKUP;
    return { Service: name, Stack: "", Container: `${name}.1.x`, Node: `h${n % 12}`, Address: "", IsOutside: false };
  };
  const network = (n) => `stack${Math.floor(n / 10)}_default`;
  const flow = (from, to, Verdict) => ({
    Network: network(to), From: party(from), To: party(to), Protocol: "tcp", Port: 8000 + (to % 10), Verdict, Reason: MARKUP,
    Connections: to, SentBytes: 10 ** (2 + (to % 7)), ReceivedBytes: 0, LastSeen: 0,
  });
  const all = [...Array(services).keys()];
  const caller = (n) => n - (n % 10) + Math.floor(((n % 10) - 1) / 3);
  return {
    Nodes: [{ Name: "h1", Address: "", Paths: [] }],
    Endpoints: all.map((n) => ({ ...party(n), IsTask: true, Networks: [network(n)], Policy: n % 3 ? "" : "enforce" })),
    Flows: all.filter((n) => n % 10).flatMap((n) => [flow(caller(n), n, "allowed"), ...(n % 37 ? [] : [flow(n - (n % 10), n, "dropped")])]),
    Silent: [], LostRecords: 0, LostPackets: 0,
  };
}

async function use(browser) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 760 }, colorScheme: "dark" });
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("console", (message) => message.type() === "error" && faults.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || faults.push(request.url()));
  const shot = (name) => page.screenshot({ path: `${folder}/${name}.png` });
  const vertex = (name) => page.locator(`.vertex[data-id="service ${name}"]`);
  const shows = (where, text) => page.locator(where).getByText(text).first().waitFor();
  const open = async (services) => {
    await page.goto(url);
    await page.locator(".vertex").nth(services - 1).waitFor();
    const painted = await page.evaluate(() => new Promise((done) => requestAnimationFrame(() => setTimeout(() => done(performance.now())))));
    console.log(`first picture of ${services} services after ${Math.round(painted)} ms`);
  };

  await open(5);
  await shows("#panel", /ms · MTU 1500 · encrypted/);
  await shows("#panel", "shop_web → shop_db");
  await shot("dark");
  await page.locator("#scheme").click();
  assert.equal(await page.evaluate(() => getComputedStyle(document.documentElement).colorScheme), "light");
  await shot("light");

  const middle = await page.locator(".edge.dropped .reach").first().evaluate((path) => {
    const { x, y } = path.getPointAtLength(path.getTotalLength() / 2).matrixTransform(path.getScreenCTM());
    return [x, y];
  });
  await page.mouse.click(...middle);
  await shows("#panel", "no rule in pontoon.allow.from of shop_db");
  await shows("#panel", /shop_web\.\d on h\d → shop_db\.1 on h\d · 5432/);
  await page.keyboard.press("Escape");
  await vertex("shop_web").locator(".disc").click();
  await vertex("shop_db").locator(".disc").click();
  await shows("#explanation", "shop_db has no rule for service shop_web on 5432");
  await shot("explain");

  await page.keyboard.press("Escape");
  await page.keyboard.press("/");
  await page.keyboard.type("cache");
  assert.equal(await page.locator(".vertex:not(.dimmed)").count(), 1);
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await shows("#panel", "Its policy is enforced.");

  await page.route("**/traffic?*", (route) => route.fulfill({ json: report(300) }));
  await open(300);
  await shot("large");
  await page.locator("#search").fill("<img");
  await page.locator(".vertex:not(.dimmed) .disc").click();
  await shows("#panel", MARKUP);
  assert.equal(await page.locator("img").count(), 0);
  await page.locator("#search").fill("stack7_");
  await shot("search");

  await page.route("**/traffic?*", (route) => route.fulfill({ json: report(0) }));
  await shows("#empty", "No containers yet");
  await shot("empty");
  assert.deepEqual(faults, []);
}

chromium.launch({ executablePath: "/usr/bin/chromium" }).then((browser) => use(browser).finally(() => browser.close()));
