// node live_map.js URL FOLDER: uses the live map of the stack in live_map.rs in Chromium, and saves screenshots in the folder.
// The empty map and the large ones are drawn from made-up reports.
const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");
const { MARKUP, collisions, report } = require("./live_map_reports.js");

const [url, folder] = process.argv.slice(2);
const TIMEOUT = 60_000;

/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page @param {string} name */
const shot = (page, name) => page.screenshot({ path: `${folder}/${name}.png` });
/** @param {Page} page @param {string} name */
const service = (page, name) => page.locator(`.vertex[data-id="service ${name}"]`);
/** @param {Page} page @param {string} where @param {string | RegExp} text */
const shows = (page, where, text) => page.locator(where).getByText(text).first().waitFor();
/** @param {Page} page */
const names = async (page) => (await page.locator(".vertex .name").allTextContents()).sort();

/** Opens the map, with this report in place of the daemon's. @param {Page} page @param {object} json */
async function open(page, json) {
  await page.route("**/overview?*", (route) => route.fulfill({ contentType: "application/json", body: "null" }));
  await page.route("**/traffic?*", (route) => route.fulfill({ json }));
  await page.goto(url);
  await page.locator("#summary b").first().waitFor();
}

/** @param {Page} page */
async function showsTheShop(page) {
  await page.goto(url);
  await shows(page, "#panel", /ms · MTU 1500 · not encrypted on .*front/);
  await page.getByText("no ping reply yet").first().waitFor({ state: "detached" });
  await shows(page, "#panel", "shop_web → shop_db");
  assert.equal(await service(page, "shop_db").locator(".name").textContent(), "db");
  assert.deepEqual(await page.evaluate(collisions), []);
  await shot(page, "dark");
  await page.locator("#scheme").click();
  assert.equal(await page.evaluate(() => getComputedStyle(document.documentElement).colorScheme), "light");

  await page.locator('.edge.dropped[aria-label^="shop_web to shop_db"] text').click();
  await shows(page, "#panel", "no rule in pontoon.allow.from of shop_db");
  await shows(page, "#panel", /shop_web\.\d on h\d → shop_db\.1 on h\d · 5432/);
  await page.keyboard.press("Escape");
  await service(page, "shop_web").click();
  await service(page, "shop_db").click();
  await shows(page, "#explanation", "shop_db has no rule for service shop_web on 5432");
  await shot(page, "explain");

  await page.keyboard.press("Escape");
  await page.keyboard.press("/");
  await page.keyboard.type("_cache");
  assert.equal(await page.locator(".vertex:not(.dimmed)").count(), 1);
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await shows(page, "#panel", "Enforced on shop_back");
  await shows(page, "#panel", "from service api on 6379");
  await shot(page, "rules");
}

/** @param {Page} page */
async function keepsFiltersInTheAddress(page) {
  await open(page, report(13));
  await shows(page, "#vertices .name", "leak.example.net");
  await page.locator("#network").selectOption("stack1_default");
  assert.deepEqual(await names(page), ["caddy", "grafana", "outside", "prometheus", "prometheus"]);
  await page.goBack();
  await service(page, "stack0_db").waitFor();
  await page.locator("#verdict").selectOption("refused");
  assert.deepEqual(await page.locator(".edge text").allTextContents(), ["81"]);
  await page.keyboard.press("Escape");
  await page.locator("#port").pressSequentially("443");
  await page.locator(".edge text").click();
  await page.reload();
  await shows(page, "#panel", "hooks.example.com (192.0.2.1)");
  assert.deepEqual(await names(page), ["alertmanager", "hooks.example.com"]);
  assert.equal(await page.locator("#port").inputValue(), "443");
  await page.locator("#stack").selectOption("stack1");
  await shows(page, "#status", "Nothing matches");
}

/** @param {Page} page */
async function keepsAClickDuringARefresh(page) {
  await open(page, report(13));
  await page.locator("#panel button").first().hover();
  await page.mouse.down();
  // The next request shows that the page has handled the response.
  await page.waitForResponse(/traffic/);
  await page.waitForRequest(/traffic/);
  await page.mouse.up();
  assert.equal(await page.locator(".edge.selected").count(), 1);
}

/** @param {Page} page */
async function staysReadableAtAnySize(page) {
  await open(page, report(50, 10));
  assert.equal(await page.locator(".vertex.service").count(), 50);
  assert.deepEqual(await page.evaluate(collisions), []);

  await open(page, report(300));
  assert.equal(await page.locator(".vertex.folded").count(), 30);
  assert.equal(await page.locator(".edge.dropped").count(), 1);
  assert.deepEqual(await page.evaluate(collisions), []);
  await shot(page, "large");
  await page.locator('.vertex[data-id="stack stack29"]').click();
  assert.equal(await page.locator(".vertex.service").count(), 10);
  await service(page, MARKUP).click();
  await shows(page, "#panel", MARKUP);
  assert.equal(await page.locator("img").count(), 0);

  await open(page, report(0));
  await shows(page, "#empty", "No containers yet");
}

/** @param {Page} page */
async function showsThePathsOfTheTunnel(page) {
  const path = { RoundTripMicroseconds: 31_000, MTU: 1280, IsEncrypted: true, PlainNetworks: [] };
  const Nodes = [{ Name: "h2", Address: "240.67.0.2", Paths: [{ ...path, Address: "240.67.0.3" }] }];
  const relayed = { Name: "h3", Address: "240.67.0.3", Kind: "tcp", Relay: "h1", Reason: MARKUP };
  const Anywhere = [{ Address: "240.67.0.2", Paths: [relayed] }];
  await open(page, Object.assign(report(3), { Nodes, Anywhere }));
  for (const text of ["h2 ↔ h3", "TCP, relayed by h1 · 31 ms · MTU 1280 · encrypted", `h2: ${MARKUP}`]) {
    await shows(page, "#panel", text);
  }
}

/** @param {Page} page */
async function worksOnAPhone(page) {
  await open(page, report(13));
  assert.deepEqual(await page.evaluate(collisions), []);
  await shot(page, "phone");
  const height = () => page.locator(".vertex .name").first().evaluate((name) => name.getBoundingClientRect().height);
  const before = await height();
  assert.ok(before >= 10, `names are ${before} pixels high`);
  const session = await page.context().newCDPSession(page);
  const fingers = (/** @type {number} */ apart) => [{ x: 195 - apart, y: 300, id: 0 }, { x: 195 + apart, y: 300, id: 1 }];
  await session.send("Input.dispatchTouchEvent", { type: "touchStart", touchPoints: fingers(40) });
  await session.send("Input.dispatchTouchEvent", { type: "touchMove", touchPoints: fingers(120) });
  await session.send("Input.dispatchTouchEvent", { type: "touchEnd", touchPoints: [] });
  // A tap is handled after the moves before it.
  await page.locator("#panel .dropped button").tap();
  await shows(page, "#panel", "1 flow, dropped");
  assert.equal(Math.round((await height()) / before), 3);
}

/** @param {import("playwright-core").Browser} browser */
async function use(browser) {
  const desktop = await browser.newPage({ viewport: { width: 1440, height: 640 }, colorScheme: "dark" });
  const phone = await browser.newPage({ viewport: { width: 390, height: 760 }, isMobile: true, hasTouch: true });
  /** @type {string[]} */
  const faults = [];
  for (const page of [desktop, phone]) {
    page.setDefaultTimeout(TIMEOUT);
    page.on("pageerror", (error) => faults.push(error.message));
    page.on("console", (message) => message.type() === "error" && faults.push(message.text()));
    page.on("request", (request) => request.url().startsWith(url) || faults.push(request.url()));
  }
  await showsTheShop(desktop);
  await keepsFiltersInTheAddress(desktop);
  await keepsAClickDuringARefresh(desktop);
  await staysReadableAtAnySize(desktop);
  await showsThePathsOfTheTunnel(desktop);
  await worksOnAPhone(phone);
  assert.deepEqual(faults, []);
}

chromium.launch({ executablePath: "/usr/bin/chromium" }).then((browser) => use(browser).finally(() => browser.close()));
