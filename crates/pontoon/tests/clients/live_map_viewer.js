// node live_map_viewer.js URL FOLDER: keeps the live map open in Chromium. It follows the part of the address that is in FOLDER/view,
// and keeps what the page shows in FOLDER/page.json.
const fs = require("node:fs");
const { chromium } = require("playwright-core");

const [url, folder] = process.argv.slice(2);

/** Runs in the page. */
function look() {
  const all = (selector, read) => [...document.querySelectorAll(selector)].map(read);
  const label = (element) => element.getAttribute("aria-label");
  return {
    boxes: all('.vertex[data-id^="service "]', label),
    edges: all(".edge", label),
    nodes: all("#nodes .node title", (title) => title.textContent),
    flagged: all("#flagged li", (item) => item.innerText.replaceAll("\n", ": ")),
    summary: all("#summary span", (figure) => figure.textContent),
    panel: document.querySelector("#panel").innerText,
  };
}

chromium.launch({ executablePath: "/usr/bin/chromium" }).then(async (browser) => {
  const page = await browser.newPage({ viewport: { width: 1440, height: 800 } });
  page.on("pageerror", (error) => {
    throw error;
  });
  await page.goto(url);
  for (let shown = ""; ; await page.waitForTimeout(50)) {
    const view = fs.readFileSync(`${folder}/view`, "utf8");
    if (view !== shown) await page.evaluate((hash) => (location.hash = hash), view);
    shown = view;
    fs.writeFileSync(`${folder}/next.json`, JSON.stringify(await page.evaluate(look)));
    fs.renameSync(`${folder}/next.json`, `${folder}/page.json`);
  }
});
