// Lays out each connected part of the graph by itself, and packs the parts to suit the screen.

import { titleOf } from "./graph.js";
import { NAME, SMALL, countOf, labelOf, shorten, widthOf } from "./labels.js";
import { layers } from "./layers.js";

const GAP = 30;

/** The last layout of each part, by its input. @type {Map<string, Layout>} */
let cache = new Map();

/** Measures the graph, and splits it into parts that share no edge and no group. @param {Graph} graph @returns {Part[]} */
function partsOf(graph) {
  const vertices = [...graph.vertices.values()];
  const edges = [...graph.edges.values()];
  const groups = new dagre.Graph();
  for (const { group } of vertices) groups.setNode(group);
  for (const { source, target } of edges) groups.setEdge(source.group, target.group);
  return dagre.graphlib.alg.components(groups).map((names) => ({
    vertices: vertices.filter(({ group }) => names.includes(group)).map((vertex) => {
      const count = countOf(vertex);
      const width = 24 + widthOf(shorten(vertex.label), NAME) + (count ? 6 + widthOf(count, SMALL) : 0);
      const frame = vertex.kind === "service" ? vertex.group : "";
      // A frame is a little wider than its boxes, and has to hold its title.
      return { id: vertex.id, frame, width: Math.max(72, width, widthOf(shorten(titleOf(frame)), NAME) - 24) };
    }),
    edges: edges.filter(({ source }) => names.includes(source.group)).map((edge) =>
      ({ id: edge.id, source: edge.source.id, target: edge.target.id, width: widthOf(labelOf(edge), SMALL) + 8 })),
  }));
}

/** Puts each part at the highest free place that ends before `limit`. @param {Size[]} parts @param {number} limit */
function pack(parts, limit) {
  /** @type {Box[]} */
  const places = [];
  for (const { width, height } of parts) {
    const lefts = new Set([0, ...places.map((place) => place.x + place.width + GAP).filter((x) => x + width <= limit)]);
    const free = [...lefts].map((x) => {
      const above = places.filter((place) => place.x < x + width + GAP && x < place.x + place.width + GAP);
      return { x, y: Math.max(0, ...above.map((place) => place.y + place.height + GAP)), width, height };
    });
    places.push(free.reduce((best, place) => (place.y < best.y ? place : best)));
  }
  const width = Math.max(0, ...places.map((place) => place.x + place.width));
  const height = Math.max(0, ...places.map((place) => place.y + place.height));
  return { places, width, height };
}

/** On a phone, calls run downwards and the parts form one column. @param {Graph} graph @param {Size} screen @returns {Layout} */
export function layOut(graph, screen) {
  const isNarrow = screen.width < 600;
  cache = new Map(partsOf(graph).map((part) => {
    const key = JSON.stringify([part, isNarrow]);
    return [key, cache.get(key) ?? layers(part, isNarrow)];
  }));
  const parts = [...cache.values()];
  const limits = isNarrow ? [1.4] : [1, 1.2, 1.4, 1.6, 1.8, 2, 2.3, 2.6, 3, 4];
  const excess = (/** @type {Size} */ size) => Math.max(size.width / screen.width, size.height / screen.height);
  const packings = limits.map((limit) => pack(parts, limit * screen.width));
  const { places, width, height } = packings.reduce((best, packing) => (excess(packing) < excess(best) ? packing : best));

  /** @type {Layout} */
  const layout = { width, height, frames: new Map(), boxes: new Map(), routes: new Map() };
  parts.forEach((part, i) => {
    /** @template {Point} T @param {T} point */
    const shift = (point) => ({ ...point, x: point.x + places[i].x, y: point.y + places[i].y });
    part.frames.forEach((box, id) => layout.frames.set(id, shift(box)));
    part.boxes.forEach((box, id) => layout.boxes.set(id, shift(box)));
    part.routes.forEach(({ points, label }, id) => layout.routes.set(id, { points: points.map(shift), label: shift(label) }));
  });
  return layout;
}
