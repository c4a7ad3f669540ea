// Asks for the traffic every two seconds, and keeps map and panel in step with it and with the user's choice.

import * as camera from "./camera.js";
import { byId, html } from "./dom.js";
import { fold, truncate } from "./fold.js";
import { graphOf, servicesOf } from "./graph.js";
import { layOut } from "./layout.js";
import * as map from "./map.js";
import * as panel from "./panel.js";
import * as address from "./view.js";

const POLL = 2000;
/** @type {Record<string, string>} */
const SECONDS = { minute: "60", all: "" };

let view = address.read();
/** @type {Traffic} */
let traffic = { Nodes: [], Endpoints: [], Flows: [], Silent: [], LostRecords: 0, LostPackets: 0 };
/** The rules, or the reason why they are missing. @type {Policies | string} */
let policies = "Loading …";
/** Everything that passes the filters. */
let graph = graphOf(traffic, view);
/** The graph as it is on the map. */
let drawn = graph;
/** Edges that have had traffic since the report before. @type {Set<string>} */
let active = new Set();
let isExplained = false;

/** @template T @param {string} route @param {URLSearchParams} query @returns {Promise<T>} */
async function ask(route, query) {
  const given = new URLSearchParams([...query].filter(([, value]) => value));
  const response = await fetch(`${route}?${given}`).catch(() => Promise.reject(new Error("pontoon ui has ended")));
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function vertexBy(id = "") {
  return drawn.vertices.get(id) ?? graph.vertices.get(id);
}

/** A click is lost if its element is replaced or moved while the button is down. */
function isPressed() {
  return document.querySelector("#panel:active, #map:active") !== null;
}

function details() {
  const edge = drawn.edges.get(view.edge ?? "") ?? graph.edges.get(view.edge ?? "");
  const from = vertexBy(view.from);
  const to = vertexBy(view.to);
  if (edge) return panel.edgeDetails(edge);
  if (!from) return panel.overview(graph, traffic);
  if (!to || !from.endpoints.length) return panel.vertexDetails(from.kind === "service" ? graph : drawn, from, policies);
  isExplained = true;
  return panel.explanation(graph, from, to, (query) => ask("explain", query));
}

function drawPanel() {
  // An explanation stays, and so does text that is being copied.
  if (isExplained || getSelection()?.isCollapsed === false) return;
  const focused = document.activeElement?.getAttribute("data-edge");
  byId("panel").replaceChildren(...details());
  [...byId("panel").querySelectorAll("button")].find((button) => button.dataset.edge === focused)?.focus();
}

function summarize() {
  const flows = [...graph.edges.values()].flatMap((edge) => edge.flows);
  const attempts = (/** @type {string} */ verdict) => flows.reduce((sum, flow) => sum + (flow.Verdict === verdict ? flow.Connections : 0), 0);
  /** @type {[number, string, string][]} */
  const figures = [[servicesOf(graph).length, "services", ""], [attempts("allowed"), "connections", ""], [attempts("audited"), "audited", "audited"], [attempts("dropped"), "dropped", "dropped"]];
  const shown = figures.filter(([count, , tone]) => count || !tone);
  byId("summary").replaceChildren(...shown.map(([count, noun, tone]) =>
    html("span", { class: tone }, html("b", {}, count.toLocaleString("en")), ` ${count === 1 ? noun.replace(/s$/, "") : noun}`)));
}

/** Says why the map shows less than the report has. @param {Graph} folded */
function notice({ vertices, edges }) {
  if (!vertices.size && traffic.Endpoints.length) return "Nothing matches these filters.";
  if (drawn.edges.size < edges.size || drawn.vertices.size < vertices.size) {
    return `${drawn.vertices.size} of ${vertices.size} boxes and ${drawn.edges.size} of ${edges.size} edges are drawn. Search or filter to see the others.`;
  }
  return [...vertices.values()].some(({ kind }) => kind === "folded") ? "Stacks are folded. Select one to open it." : "";
}

function draw(isNewReport = false) {
  const former = drawn;
  graph = graphOf(traffic, view);
  const folded = fold(graph, view);
  drawn = truncate(folded);
  if (isNewReport) {
    active = new Set([...drawn.edges.values()].filter((edge) => edge.bytes > (former.edges.get(edge.id)?.bytes ?? 0)).map((edge) => edge.id));
  }
  byId("notice").textContent = notice(folded);
  byId("empty").hidden = graph.vertices.size + traffic.Endpoints.length > 0;
  address.show(view, traffic);
  summarize();
  drawPanel();
  const layout = layOut(drawn, byId("map").getBoundingClientRect());
  map.draw(drawn, layout, active, view);
  camera.follow(layout);
}

/** Asks for the rules only while a service's panel is open. */
async function refreshRules() {
  if (vertexBy(view.from)?.kind !== "service" || view.to) return;
  try {
    policies = await ask("policies", new URLSearchParams());
  } catch (error) {
    policies = `Cannot list the rules: ${/** @type {Error} */ (error).message}`;
  }
  if (!isPressed()) drawPanel();
}

async function refresh() {
  try {
    traffic = await ask("traffic", new URLSearchParams({ seconds: SECONDS[view.period ?? ""] ?? "900" }));
    if (!isPressed()) draw(true);
    byId("problem").hidden = true;
  } catch (error) {
    byId("problem").textContent = `The map is out of date: ${/** @type {Error} */ (error).message}`;
    byId("problem").hidden = false;
  }
}

/** Returns the filter that unfolds a group. @param {string} group @returns {View} */
function opening(group) {
  const name = group.slice(group.indexOf(" ") + 1);
  return group.startsWith("stack ") ? { stack: name } : { stack: "", network: name };
}

/** Selects the edge or vertex of a click or key on the map. @param {Event} event */
function choose(event) {
  const id = /** @type {Element} */ (event.target).closest("[role=button]")?.getAttribute("data-id") ?? "";
  const vertex = vertexBy(id);
  const first = view.to ? undefined : vertexBy(view.from);
  if (!vertex) address.change({ edge: id });
  else if (vertex.kind === "folded") address.change(opening(vertex.group));
  else if (vertex === first) address.change({});
  else if (first?.endpoints.length && vertex.kind === "service") address.change({ from: first.id, to: id });
  else address.change({ from: id });
}

address.listen(() => {
  const former = view;
  view = address.read();
  isExplained = false;
  if (getSelection()?.containsNode(byId("panel"), true)) getSelection()?.removeAllRanges();
  if (address.filtersOf(view) !== address.filtersOf(former)) camera.reset();
  draw();
  byId("panel").scrollTop = 0;
  if (view.period !== former.period) refresh();
  refreshRules();
});
camera.listen(choose);
addEventListener("resize", () => draw());
byId("map").addEventListener("keydown", (event) => (event.key === "Enter" || event.key === " ") && choose(event));
byId("panel").addEventListener("click", (event) => {
  const id = /** @type {Element} */ (event.target).closest("[data-edge]")?.getAttribute("data-edge");
  if (!id) return;
  const group = graph.edges.get(id)?.target.group ?? "";
  const isFolded = drawn.vertices.has(group);
  address.change({ edge: id, ...(isFolded ? opening(group) : {}) });
});
byId("search").addEventListener("keydown", (event) => {
  if (event.key === "Enter") /** @type {SVGElement | null} */ (document.querySelector(".vertex:not(.dimmed)"))?.focus();
});
byId("all").addEventListener("click", camera.showAll);
byId("scheme").addEventListener("click", () => {
  const { dataset } = document.documentElement;
  const isDark = dataset.scheme ? dataset.scheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.scheme = isDark ? "light" : "dark";
});
addEventListener("keydown", (event) => {
  /** @type {Record<string, () => void>} */
  const keys = {
    "/": () => byId("search").focus(),
    "+": () => camera.zoom(1.3),
    "-": () => camera.zoom(1 / 1.3),
    0: camera.showAll,
    ArrowLeft: () => camera.move(80, 0),
    ArrowRight: () => camera.move(-80, 0),
    ArrowUp: () => camera.move(0, 80),
    ArrowDown: () => camera.move(0, -80),
  };
  if (event.key === "Escape") {
    address.change(view.edge || view.from ? {} : { search: "", stack: "", network: "", port: "", verdict: "" });
  } else if (event.key in keys && !event.ctrlKey && !event.metaKey && !event.altKey && !(/** @type {Element} */ (event.target).matches("input, select"))) {
    event.preventDefault();
    keys[event.key]();
  }
});

for (let round = 0; ; round++) {
  await refresh();
  // All nodes list their containers for the rules.
  if (round % 5 === 0) refreshRules();
  await new Promise((resolve) => setTimeout(resolve, POLL));
}
