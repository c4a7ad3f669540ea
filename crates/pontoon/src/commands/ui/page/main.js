// Asks for the swarm's state and its traffic, and keeps map and panel in step with them and with the user's choice.

import * as camera from "./camera.js";
import { byId, html } from "./dom.js";
import { explanation } from "./explanation.js";
import { fold, truncate } from "./fold.js";
import { pictureOf, servicesOf, troubleOf } from "./graph.js";
import { layOut } from "./layout.js";
import * as map from "./map.js";
import { membersOf } from "./members.js";
import * as panel from "./panel.js";
import { ringOf } from "./ring.js";
import * as address from "./view.js";

/** @type {Record<string, string>} */
const SECONDS = { minute: "60", all: "" };

let view = address.read();
/** @type {Overview | null} */
let swarm = null;
/** @type {Traffic} */
let traffic = { Time: 0, Nodes: [], Endpoints: [], Flows: [], Silent: [], LostRecords: 0, LostPackets: 0 };
/** The rules, or the reason why they are missing. @type {Policies | string} */
let policies = "Loading …";
/** Everything that passes the filters. */
let graph = pictureOf(swarm, traffic, view);
/** The graph as it is on the map. @type {Graph} */
let drawn = graph;
/** @type {ReturnType<typeof explanation> | null} */
let explained = null;
/** Whether a change is not drawn yet. */
let isBehind = false;
/** Why each refresh is behind, if it is. @type {Map<() => Promise<void>, string>} */
const problems = new Map();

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

/** @param {Vertex} [from] */
function details(from) {
  const edge = drawn.edges.get(view.edge ?? "") ?? graph.edges.get(view.edge ?? "");
  if (edge) return panel.edgeDetails(edge);
  if (from) return panel.vertexDetails(from.kind === "service" ? graph : drawn, from, policies);
  return panel.overview(graph, traffic, ringOf(membersOf(swarm, traffic)));
}

function drawPanel() {
  const from = vertexBy(view.from);
  const to = vertexBy(view.to);
  if (from?.endpoints.length && to) {
    if (!explained) {
      explained = explanation(graph, from, to, (query) => ask("explain", query));
      byId("panel").replaceChildren(...explained.parts);
    }
    explained.update([from, to], policies);
    return;
  }
  explained = null;
  // Text that is being copied stays.
  if (getSelection()?.isCollapsed === false) return;
  const focused = document.activeElement?.getAttribute("data-edge");
  byId("panel").replaceChildren(...details(from));
  [...byId("panel").querySelectorAll("button")].find((button) => button.dataset.edge === focused)?.focus();
}

function summarize() {
  const flows = [...graph.edges.values()].flatMap((edge) => edge.flows);
  const attempts = (/** @type {string} */ verdict) => flows.reduce((sum, flow) => sum + (flow.Verdict === verdict ? flow.Connections || Number(verdict !== "allowed") : 0), 0);
  /** @type {[number, string, string][]} */
  const figures = [
    [servicesOf(graph).filter(({ id }) => !id.startsWith("unknown")).length, "services", ""],
    [servicesOf(graph).filter(troubleOf).length, "to look at", "audited"],
    [swarm?.Nodes.filter((node) => node.State === "down").length ?? 0, "nodes down", "dropped"],
    [attempts("allowed"), "connections", ""],
    [attempts("audited"), "audited", "audited"],
    [attempts("dropped"), "dropped", "dropped"],
  ];
  const shown = figures.filter(([count, , tone]) => count || (!tone && traffic.Nodes.length));
  byId("summary").replaceChildren(...shown.map(([count, noun, tone]) =>
    html("span", { class: tone }, html("b", {}, count.toLocaleString("en")), ` ${count === 1 ? noun.replace(/s\b/, "") : noun}`)));
}

/** All services and containers, whatever the filters. */
function parts() {
  return [...swarm?.Services ?? [], ...traffic.Endpoints];
}

/** Says why the map shows less than the report has. @param {Graph} folded */
function notice({ vertices, edges }) {
  if (!vertices.size && parts().length) return "Nothing matches these filters.";
  if (drawn.edges.size < edges.size || drawn.vertices.size < vertices.size) {
    return `${drawn.vertices.size} of ${vertices.size} boxes and ${drawn.edges.size} of ${edges.size} edges are drawn. Search or filter to see the others.`;
  }
  return [...vertices.values()].some(({ kind }) => kind === "folded") ? "Stacks are folded. Select one to open it." : "";
}

function draw() {
  isBehind = false;
  graph = pictureOf(swarm, traffic, view);
  const folded = fold(graph, view);
  drawn = truncate(folded);
  byId("notice").textContent = notice(folded);
  byId("empty").hidden = graph.vertices.size + parts().length > 0;
  address.show(view, parts());
  summarize();
  drawPanel();
  const layout = layOut(drawn, byId("map").getBoundingClientRect());
  map.draw(drawn, layout, view);
  camera.follow(layout);
}

/** Asks for the rules only while a service is selected, because all nodes list their containers for that. */
async function refreshRules() {
  if (vertexBy(view.from)?.kind !== "service") return;
  try {
    policies = await ask("policies", new URLSearchParams());
  } catch (error) {
    policies = `Cannot list the rules: ${/** @type {Error} */ (error).message}`;
  }
  if (!isPressed()) drawPanel();
}

async function refreshSwarm() {
  const former = JSON.stringify(swarm);
  swarm = await ask("overview", new URLSearchParams());
  isBehind ||= JSON.stringify(swarm) !== former;
  if (isBehind && !isPressed()) draw();
}

async function refreshTraffic() {
  const { period = "" } = view;
  const warning = setTimeout(() => tell(refreshTraffic, "a node is slow to report its flows"), 5000);
  /** @type {Traffic} */
  const report = await ask("traffic", new URLSearchParams({ seconds: SECONDS[period] ?? "900", limitCounts: "1" })).finally(() => clearTimeout(warning));
  if (period !== (view.period ?? "")) return;
  traffic = report;
  isBehind = true;
  if (!isPressed()) draw();
}

/** Shows a banner while any refresh has a problem. @param {() => Promise<void>} refresh @param {string} problem */
function tell(refresh, problem) {
  problems.set(refresh, problem);
  const first = [...problems.values()].find(Boolean);
  byId("problem").textContent = `The map is out of date: ${first}`;
  byId("problem").hidden = !first;
}

/** @param {() => Promise<void>} refresh */
function attempt(refresh) {
  return refresh().then(() => tell(refresh, ""), (error) => tell(refresh, error.message));
}

/** @param {number} pause in milliseconds @param {() => Promise<void>} refresh */
async function repeat(pause, refresh) {
  for (;;) {
    await attempt(refresh);
    await new Promise((resolve) => setTimeout(resolve, pause));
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
  explained = null;
  if (getSelection()?.containsNode(byId("panel"), true)) getSelection()?.removeAllRanges();
  if (address.filtersOf(view) !== address.filtersOf(former)) camera.reset();
  draw();
  byId("panel").scrollTop = 0;
  if (view.period !== former.period) attempt(refreshTraffic);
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

// Each has its own loop: a node that was cut off holds up the traffic, and must not hold up the state.
repeat(700, refreshSwarm);
repeat(2000, refreshTraffic);
repeat(3000, refreshRules);
