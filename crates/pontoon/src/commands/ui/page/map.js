// Draws the graph, and lets the user move and zoom it.

import { byId, fill, several, size, svg } from "./dom.js";
import { OUTSIDE, matches, portsOf } from "./graph.js";

const RADIUS = 21;
const HUES = [212, 280, 165, 28, 330, 95, 245, 190];
/** Below this zoom, names would be too small to read. */
const FAR = 0.55;
/** With more edges, none is animated. */
const CROWDED = 150;

const map = byId("map");
const view = { x: 0, y: 0, zoom: 1, isFitted: true };
/** @type {Vertex[]} */
let shown = [];

/**
 * Gives a layer one group for each item. Groups that stay keep the keyboard's focus.
 * @template T @param {string} layer @param {Map<string, T>} items @param {(group: SVGElement, item: T, id: string) => void} draw
 */
function join(layer, items, draw) {
  const parent = byId(layer);
  const groups = new Map([...parent.children].map((group) => [group.getAttribute("data-id") ?? "", /** @type {SVGElement} */ (group)]));
  groups.forEach((group, id) => items.has(id) || group.remove());
  items.forEach((item, id) => draw(groups.get(id) ?? parent.appendChild(svg("g", { "data-id": id })), item, id));
}

/** Sets the children of a group, and keeps those that it has. @param {SVGElement} group @param {[keyof SVGElementTagNameMap, Record<string, string | number>, string?][]} parts */
function parts(group, parts) {
  parts.forEach(([tag, attributes, text], i) => {
    const child = fill(group.children[i] ?? group.appendChild(svg(tag, {})), attributes);
    if (text !== undefined && child.textContent !== text) child.textContent = text;
  });
}

/** The curve of an edge, its arrowhead, and the place of its label. @param {Edge} edge @param {number} width */
function curve({ source, target, verdict }, width) {
  const bend = { allowed: 0.09, audited: 0.22 }[verdict] ?? 0.32;
  if (source === target) {
    const [x, y, reach] = [source.x, source.y - RADIUS, 45 + 100 * bend];
    return { line: `M${x - 10},${y} c-45,${-reach} 65,${-reach} 20,0`, head: "", x, y: y - reach * 0.75 };
  }
  const x = (source.x + target.x) / 2 + (target.y - source.y) * bend;
  const y = (source.y + target.y) / 2 - (target.x - source.x) * bend;
  /** A point on the way from a vertex to the curve's control point. @param {Vertex} vertex @param {number} distance @param {number} aside */
  const near = (vertex, distance, aside = 0) => {
    const angle = Math.atan2(y - vertex.y, x - vertex.x);
    return [vertex.x + distance * Math.cos(angle) - aside * Math.sin(angle), vertex.y + distance * Math.sin(angle) + aside * Math.cos(angle)];
  };
  const [tip, base, half] = [RADIUS + 8, RADIUS + 17 + width, 4 + width * 0.7];
  return {
    line: `M${near(source, RADIUS + 8)} Q${x},${y} ${near(target, base)}`,
    head: `M${near(target, tip)} L${near(target, base, half)} L${near(target, base, -half)}Z`,
    x: (source.x + 2 * x + target.x) / 4,
    y: (source.y + 2 * y + target.y) / 4,
  };
}

/** @param {Graph} graph @param {Set<string>} active edges with new traffic @param {Chosen} chosen @param {string} search */
export function draw(graph, active, chosen, search) {
  const edges = [...graph.edges.values()];
  const isChosen = (/** @type {Vertex} */ vertex) => vertex.id === chosen.from || vertex.id === chosen.to;
  /** @type {(edge: Edge) => boolean} */
  const isLit = ({ id, source, target }) => {
    if (chosen.edge) return id === chosen.edge;
    if (chosen.to) return isChosen(source) && isChosen(target);
    return chosen.from ? isChosen(source) || isChosen(target) : matches(source, search) || matches(target, search);
  };
  const hasChoice = Boolean(chosen.edge || chosen.from);
  const neighbours = new Set(edges.filter(isLit).flatMap(({ source, target }) => [source, target]));
  const names = [...graph.networks.keys()].sort();
  /** @type {Map<Vertex, number>} */
  const titles = new Map();

  join("networks", graph.networks, (group, members, name) => {
    const points = members.map(({ x, y }) => /** @type {[number, number]} */ ([x, y + 8]));
    const top = members.reduce((a, b) => (b.y < a.y ? b : a));
    const above = titles.get(top) ?? 0;
    titles.set(top, above + 1);
    fill(group, { class: "network" }).style.setProperty("--hue", String(HUES[names.indexOf(name) % HUES.length]));
    parts(group, [
      ["path", { d: `M${(d3.polygonHull(points) ?? points).join("L")}Z` }],
      ["text", { x: top.x, y: top.y - 66, dy: `${-1.2 * above}em` }, name],
    ]);
  });
  join("edges", graph.edges, (group, edge, id) => {
    const width = edge.verdict === "allowed" ? Math.min(7, Math.max(1.2, Math.log10(edge.bytes + 1) - 1.8)) : 2;
    const { line, head, x, y } = curve(edge, width);
    const label = `${edge.source.name} to ${edge.target.name}, ${portsOf(edge)}: ${edge.verdict}, ${size(edge.bytes)}`;
    const states = [edge.verdict, active.has(id) && "active", id === chosen.edge && "selected", !isLit(edge) && "dimmed"];
    fill(group, { class: ["edge", ...states].filter(Boolean).join(" "), tabindex: isLit(edge) && (hasChoice || edges.length < CROWDED) ? 0 : -1, role: "button", "aria-label": label });
    parts(group, [
      ["title", {}, label],
      ["path", { class: "reach", d: line }],
      ["path", { class: "line", d: line, "stroke-width": width }],
      ["path", { class: "pulse", d: line, "stroke-width": width + 3.5 }],
      ["path", { class: "head", d: head }],
      ["text", { x, y: y - 6 - width / 2 }, (edge.verdict === "dropped" ? "✕ " : "") + portsOf(edge)],
    ]);
  });
  join("vertices", graph.vertices, (group, vertex, id) => {
    const isMarked = hasChoice ? isChosen(vertex) || neighbours.has(vertex) : matches(vertex, search);
    const count = vertex.endpoints.length;
    const states = [id === OUTSIDE && "outside", vertex.endpoints[0]?.Policy, isChosen(vertex) && "selected", isMarked ? (hasChoice || search) && "marked" : "dimmed"];
    const label = count ? `${vertex.name}, ${several(count, "container")}` : vertex.name;
    fill(group, { class: ["vertex", ...states].filter(Boolean).join(" "), transform: `translate(${vertex.x},${vertex.y})`, tabindex: isMarked || hasChoice ? 0 : -1, role: "button", "aria-label": label });
    parts(group, [
      ["title", {}, label],
      ["circle", { class: "ring", r: RADIUS + 4.5 }],
      ["circle", { class: "disc", r: RADIUS }],
      ["text", { class: "count" }, count ? `${count}×` : ""],
      ["text", { class: "name", y: RADIUS + 8, dy: "1em" }, vertex.name.length > 28 ? `${vertex.name.slice(0, 27)}…` : vertex.name],
    ]);
  });
  map.classList.toggle("crowded", edges.length > CROWDED);
  const found = [...graph.vertices.values()].filter((vertex) => matches(vertex, search));
  shown = found.length ? found : [...graph.vertices.values()];
  if (view.isFitted) fit();
}

/** Shows all vertices that the search has found, also after changes, until the user moves the map. */
export function fit() {
  view.isFitted = true;
  if (!shown.length) return;
  const [xs, ys] = [shown.map(({ x }) => x), shown.map(({ y }) => y)];
  const [left, right, top, bottom] = [Math.min(...xs), Math.max(...xs), Math.min(...ys), Math.max(...ys)];
  const { width, height } = map.getBoundingClientRect();
  view.zoom = Math.min(1.5, width / (right - left + 200), (height - 60) / (bottom - top + 220));
  view.x = width / 2 - (view.zoom * (left + right)) / 2;
  view.y = (height - 20) / 2 - (view.zoom * (top + bottom)) / 2;
  show();
}

function show() {
  fill(byId("world"), { transform: `translate(${view.x},${view.y}) scale(${view.zoom})` });
  map.style.setProperty("--zoom", view.zoom.toFixed(2));
  map.classList.toggle("far", view.zoom < FAR);
}

/** @param {number} right @param {number} down */
export function move(right, down) {
  Object.assign(view, { x: view.x + right, y: view.y + down, isFitted: false });
  show();
}

/** Zooms around a point of the map, by default its middle. @param {number} factor */
export function zoom(factor, x = map.clientWidth / 2, y = map.clientHeight / 2) {
  const by = Math.min(4, Math.max(0.05, view.zoom * factor)) / view.zoom;
  view.zoom *= by;
  move((x - view.x) * (1 - by), (y - view.y) * (1 - by));
}

/** Calls `choose` for a click or Enter: with the edge's or vertex's id, or with neither. @param {(kind?: string, id?: string) => void} choose */
export function listen(choose) {
  /** @param {Event} event */
  const act = (event) => {
    const group = /** @type {Element} */ (event.target).closest("[role=button]");
    choose(group?.classList[0], group?.getAttribute("data-id") ?? undefined);
  };
  let dragged = 0;
  map.addEventListener("pointerdown", () => (dragged = 0));
  map.addEventListener("pointermove", (event) => {
    if (!event.buttons) return;
    dragged += Math.hypot(event.movementX, event.movementY);
    move(event.movementX, event.movementY);
  });
  map.addEventListener("click", (event) => dragged < 5 && act(event));
  map.addEventListener("keydown", (event) => (event.key === "Enter" || event.key === " ") && act(event));
  map.addEventListener("wheel", (event) => {
    event.preventDefault();
    const { left, top } = map.getBoundingClientRect();
    zoom(Math.exp(-event.deltaY / 500), event.clientX - left, event.clientY - top);
  });
  addEventListener("resize", () => view.isFitted && fit());
}
