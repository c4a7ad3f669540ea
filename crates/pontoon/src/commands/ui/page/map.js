// Draws the graph.

import { byId, fill, several, size, svg } from "./dom.js";
import { portsOf, titleOf, troubleOf } from "./graph.js";
import { NAME, SMALL, countOf, labelOf, shorten, toneOf } from "./labels.js";

const HUES = [212, 280, 165, 28, 330, 95, 245, 190];
/** With more edges, none is animated. */
const CROWDED = 150;
const ARROW = 9;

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

/** Returns the point at this distance from `from`, but at most halfway to `to`. @param {Point} from @param {Point} to @param {number} distance */
function toward(from, to, distance) {
  const share = Math.min(0.5, distance / Math.hypot(to.x - from.x, to.y - from.y));
  return [from.x + share * (to.x - from.x), from.y + share * (to.y - from.y)];
}

/** Makes a line with round corners, and its arrowhead. @param {Point[]} points @param {number} width */
function curve(points, width) {
  const [before, tip] = points.slice(-2);
  const dx = Math.sign(tip.x - before.x);
  const dy = Math.sign(tip.y - before.y);
  const base = { x: tip.x - ARROW * dx, y: tip.y - ARROW * dy };
  const half = 3.5 + width / 2;
  const stops = points.with(-1, base);
  const corners = stops.slice(1, -1).map((stop, i) => `L${toward(stop, stops[i], 14)} Q${stop.x},${stop.y} ${toward(stop, stops[i + 2], 14)}`);
  return {
    line: `M${stops[0].x},${stops[0].y} ${corners.join(" ")} L${base.x},${base.y}`,
    head: `M${tip.x},${tip.y} L${base.x + half * dy},${base.y + half * dx} L${base.x - half * dy},${base.y - half * dx}Z`,
  };
}

/** @param {(string | false | undefined)[]} names */
function classes(...names) {
  return names.filter(Boolean).join(" ");
}

/** @param {Graph} graph @param {Layout} layout @param {View} view */
export function draw(graph, layout, view) {
  const edges = [...graph.edges.values()];
  const hasChoice = graph.edges.has(view.edge ?? "") || graph.vertices.has(view.from ?? "");
  const isChosen = (/** @type {Vertex} */ vertex) => vertex.id === view.from || vertex.id === view.to;
  /** @type {(edge: Edge) => boolean} */
  const isLit = ({ id, source, target }) => {
    if (!hasChoice) return true;
    if (view.edge) return id === view.edge;
    return view.to ? isChosen(source) && isChosen(target) : isChosen(source) || isChosen(target);
  };
  const neighbours = new Set(edges.filter(isLit).flatMap(({ source, target }) => [source, target]));
  const frames = [...layout.frames.keys()];

  join("frames", layout.frames, (group, box, id) => {
    fill(group, { class: "frame" }).style.setProperty("--hue", String(HUES[frames.indexOf(id) % HUES.length]));
    parts(group, [
      ["title", {}, id],
      ["rect", { ...box, rx: 12 }],
      ["text", { x: box.x + 12, y: box.y, "font-size": NAME }, shorten(titleOf(id), box.width - 16)],
    ]);
  });
  join("edges", graph.edges, (group, edge, id) => {
    const route = /** @type {Route} */ (layout.routes.get(id));
    const width = edge.verdict === "allowed" ? Math.min(5, Math.max(1.4, Math.log10(edge.bytes + 1) - 3)) : 2;
    const { line, head } = curve(route.points, width);
    const label = `${edge.source.name} to ${edge.target.name}, ${portsOf(edge)}: ${edge.verdict}, ${size(edge.bytes)}`;
    const isActive = edge.flows.some((flow) => flow.IdleSeconds <= 2);
    const states = classes("edge", edge.verdict, isActive && "active", id === view.edge && "selected", !isLit(edge) && "dimmed");
    fill(group, { class: states, tabindex: isLit(edge) && (hasChoice || edges.length < CROWDED) ? 0 : -1, role: "button", "aria-label": label });
    parts(group, [
      ["title", {}, label],
      ["path", { class: "reach", d: line }],
      ["path", { class: "line", d: line, "stroke-width": width }],
      ["path", { class: "pulse", d: line, "stroke-width": width + 3 }],
      ["path", { class: "head", d: head }],
      ["text", { ...route.label, "font-size": SMALL }, labelOf(edge)],
    ]);
  });
  join("vertices", graph.vertices, (group, vertex, id) => {
    const { x, y, width, height } = /** @type {Box} */ (layout.boxes.get(id));
    const isMarked = hasChoice ? isChosen(vertex) || neighbours.has(vertex) : vertex.isMatch;
    const states = classes("vertex", vertex.kind, vertex.endpoints[0]?.Policy, toneOf(troubleOf(vertex)), isChosen(vertex) && "selected", !isMarked && "dimmed");
    const count = !vertex.service && vertex.endpoints.length ? several(vertex.endpoints.length, "container") : countOf(vertex);
    const label = [vertex.name, count, troubleOf(vertex)].filter(Boolean).join(", ");
    fill(group, { class: states, transform: `translate(${x},${y})`, tabindex: isMarked || hasChoice ? 0 : -1, role: "button", "aria-label": label });
    parts(group, [
      ["title", {}, label],
      ["rect", { width, height, rx: 8 }],
      ["text", { class: "name", x: 12, y: height / 2, "font-size": NAME }, shorten(vertex.label)],
      ["text", { class: "count", x: width - 10, y: height / 2, "font-size": SMALL }, countOf(vertex)],
    ]);
  });
  byId("map").classList.toggle("crowded", edges.length > CROWDED);
}
