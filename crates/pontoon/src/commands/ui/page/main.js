// Asks for the traffic every two seconds, and keeps map and panel in step with it and with the user's choice.

import { byId, html } from "./dom.js";
import { OUTSIDE, graphOf } from "./graph.js";
import { layOut } from "./layout.js";
import * as map from "./map.js";
import * as panel from "./panel.js";

const POLL = 2000;
const search = /** @type {HTMLInputElement} */ (byId("search"));
const period = /** @type {HTMLSelectElement} */ (byId("period"));

/** @type {Traffic} */
let traffic = { Nodes: [], Endpoints: [], Flows: [], Silent: [], LostRecords: 0, LostPackets: 0 };
let graph = graphOf(traffic);
/** Edges that have had traffic since the report before. @type {Set<string>} */
let active = new Set();
/** @type {Chosen} */
let chosen = {};

/** @template T @param {string} route @param {URLSearchParams} query @returns {Promise<T>} */
async function ask(route, query) {
  const given = new URLSearchParams([...query].filter(([, value]) => value));
  const response = await fetch(`${route}?${given}`).catch(() => Promise.reject(new Error("pontoon ui has ended")));
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function drawPanel() {
  const [edge, from] = [graph.edges.get(chosen.edge ?? ""), graph.vertices.get(chosen.from ?? "")];
  const focused = document.activeElement?.getAttribute("data-edge");
  byId("panel").replaceChildren(...(edge ? panel.edgeDetails(edge) : from ? panel.vertexDetails(graph, from) : panel.overview(graph, traffic)));
  [...byId("panel").querySelectorAll("button")].find((button) => button.dataset.edge === focused)?.focus();
}

function draw() {
  map.draw(graph, active, chosen, search.value.trim());
  // An explanation stays, and so does text that is being copied.
  if (!chosen.to && getSelection()?.isCollapsed !== false) drawPanel();
}

/** @param {string} [kind] @param {string} [id] */
function choose(kind, id) {
  const [from, to] = [graph.vertices.get(chosen.from ?? ""), graph.vertices.get(id ?? "")];
  getSelection()?.removeAllRanges();
  if (kind === "vertex" && from?.endpoints.length && to?.networks.size && from !== to && !chosen.to) {
    chosen = { from: from.id, to: to.id };
    byId("panel").replaceChildren(...panel.explanation(graph, from, to, (query) => ask("explain", query)));
  } else {
    chosen = kind === "edge" ? { edge: id } : id === chosen.from && !chosen.to ? {} : { from: id };
  }
  draw();
}

function summarize() {
  const attempts = (/** @type {string} */ verdict) => traffic.Flows.reduce((sum, flow) => sum + (flow.Verdict === verdict ? flow.Connections : 0), 0);
  const services = [...graph.vertices.keys()].filter((id) => id !== OUTSIDE).length;
  /** @type {[number, string, string][]} */
  const figures = [[services, "services", ""], [graph.networks.size, "networks", ""], [attempts("allowed"), "connections", ""], [attempts("audited"), "audited", "audited"], [attempts("dropped"), "dropped", "dropped"]];
  const shown = figures.filter(([count, , tone]) => count || !tone);
  byId("summary").replaceChildren(...shown.map(([count, noun, tone]) =>
    html("span", { class: tone }, html("b", {}, count.toLocaleString("en")), ` ${count === 1 ? noun.replace(/s$/, "") : noun}`)));
}

async function refresh() {
  try {
    traffic = await ask("traffic", new URLSearchParams({ seconds: period.value }));
  } catch (error) {
    byId("problem").textContent = `The map is out of date: ${/** @type {Error} */ (error).message}`;
    byId("problem").hidden = false;
    return;
  }
  const former = graph;
  graph = graphOf(traffic);
  layOut(graph, former);
  active = new Set([...graph.edges.values()].filter((edge) => edge.bytes > (former.edges.get(edge.id)?.bytes ?? 0)).map((edge) => edge.id));
  if (!graph.edges.has(chosen.edge ?? "") && !graph.vertices.has(chosen.from ?? "")) chosen = {};
  byId("problem").hidden = true;
  byId("empty").hidden = graph.vertices.size > 0;
  summarize();
  draw();
}

map.listen(choose);
byId("panel").addEventListener("click", (event) => {
  const edge = /** @type {Element} */ (event.target).closest("[data-edge]")?.getAttribute("data-edge");
  if (edge) choose("edge", edge);
});
search.addEventListener("input", () => {
  choose();
  map.fit();
});
search.addEventListener("keydown", (event) => {
  if (event.key === "Enter") /** @type {SVGElement | null} */ (document.querySelector(".vertex:not(.dimmed)"))?.focus();
});
period.addEventListener("change", refresh);
byId("scheme").addEventListener("click", () => {
  const { dataset } = document.documentElement;
  const isDark = dataset.scheme ? dataset.scheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.scheme = isDark ? "light" : "dark";
});
addEventListener("keydown", (event) => {
  /** @type {Record<string, () => void>} */
  const keys = {
    "/": () => search.focus(),
    "+": () => map.zoom(1.3),
    "-": () => map.zoom(1 / 1.3),
    0: map.fit,
    ArrowLeft: () => map.move(80, 0),
    ArrowRight: () => map.move(-80, 0),
    ArrowUp: () => map.move(0, 80),
    ArrowDown: () => map.move(0, -80),
  };
  if (event.key === "Escape") {
    search.value = "";
    choose();
  } else if (event.key in keys && !event.ctrlKey && !event.metaKey && !event.altKey && !(/** @type {Element} */ (event.target).matches("input, select"))) {
    event.preventDefault();
    keys[event.key]();
  }
});

for (;;) {
  await refresh();
  await new Promise((resolve) => setTimeout(resolve, POLL));
}
