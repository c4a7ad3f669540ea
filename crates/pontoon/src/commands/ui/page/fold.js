// Reduces a graph to a size that can be read, and laid out in a moment.

import { addFlow, addVertex, emptyGraph, newVertex, outsideVertex, servicesOf, titleOf, troubleOf } from "./graph.js";

/** With more services, each group becomes one vertex, unless the user has picked it. */
const MAX_SERVICES = 50;
/** A group's further outside names are drawn as part of `outside`. */
const MAX_NAMES = 8;
const MAX_VERTICES = 400;
const MAX_EDGES = 200;

/** @param {Graph} graph @param {View} view @returns {Graph} */
export function fold(graph, view) {
  const services = servicesOf(graph);
  const groups = Map.groupBy(services, (vertex) => vertex.group);
  const picked = view.stack ? `stack ${view.stack}` : `network ${view.network}`;
  const isLarge = services.length > MAX_SERVICES && groups.size > 1;
  const outside = Map.groupBy([...graph.vertices.values()].filter((vertex) => vertex.kind === "outside"), (vertex) => vertex.group);
  const folded = emptyGraph();

  /** Adds the vertex that is drawn for this one. @param {Vertex} vertex @param {"from" | "to"} side */
  const add = (vertex, side) => {
    const { kind, group } = vertex;
    const isFolded = isLarge && group !== picked;
    let drawn = vertex;
    if (kind === "service" && isFolded) {
      drawn = { ...newVertex("folded", group, titleOf(group), group), members: groups.get(group) ?? [] };
    } else if (kind === "outside" && (isFolded || !outside.get(group)?.slice(0, MAX_NAMES).includes(vertex))) {
      drawn = outsideVertex(side, group);
    }
    drawn = addVertex(folded, drawn);
    drawn.isMatch ||= vertex.isMatch;
    return drawn;
  };
  for (const vertex of services) add(vertex, "from");
  for (const edge of graph.edges.values()) {
    const source = add(edge.source, "from");
    const target = add(edge.target, "to");
    // Within a folded group, only problems are drawn.
    if (source === target && source.kind === "folded" && edge.verdict === "allowed") continue;
    for (const flow of edge.flows) addFlow(folded, source, target, flow);
  }
  return folded;
}

/** Leaves out what is too much even when folded. Problems are kept first. @param {Graph} graph @returns {Graph} */
export function truncate(graph) {
  const all = [...graph.edges.values()].sort((a, b) => Number(a.verdict === "allowed") - Number(b.verdict === "allowed"));
  const edges = all.slice(0, MAX_EDGES);
  const kept = new Set(edges.flatMap(({ source, target }) => [source, target]));
  const vertices = [...graph.vertices.values()];
  for (const vertex of [...vertices.filter(troubleOf), ...vertices]) {
    if (kept.size < MAX_VERTICES && vertex.kind !== "outside") kept.add(vertex);
  }
  return {
    vertices: new Map([...graph.vertices].filter(([, vertex]) => kept.has(vertex))),
    edges: new Map(edges.map((edge) => [edge.id, edge])),
  };
}
