// Places the vertices: each network has an area, in which traffic runs from left to right.

const STEP = 190;
const DEEPEST = 5;

/** The number of allowed edges on the way from a vertex that nobody calls. @param {Graph} graph */
function depths(graph) {
  const edges = [...graph.edges.values()].filter((edge) => edge.verdict !== "dropped" && edge.source !== edge.target && edge.target.networks.size);
  const depth = new Map([...graph.vertices.values()].map((vertex) => [vertex, 0]));
  for (let round = 0; round < DEEPEST; round++) {
    for (const { source, target } of edges) {
      depth.set(target, Math.min(DEEPEST, Math.max(depth.get(target) ?? 0, (depth.get(source) ?? 0) + 1)));
    }
  }
  // Those that nobody calls move up to what they call.
  for (const [vertex, own] of depth) {
    const next = own ? [] : edges.filter(({ source }) => source === vertex).map(({ target }) => depth.get(target) ?? 1);
    if (next.length) depth.set(vertex, Math.max(0, Math.min(...next) - 1));
  }
  return depth;
}

/** Numbers the vertices from top to bottom, in the order of a walk along the edges, so that few edges cross. @param {Vertex[]} vertices @param {Edge[]} edges */
function rows(vertices, edges) {
  /** @type {Map<Vertex, number>} */
  const row = new Map();
  const called = new Set(edges.map(({ target }) => target));
  const pending = vertices.toSorted((a, b) => Number(called.has(a)) - Number(called.has(b))).reverse();
  for (let vertex = pending.pop(); vertex; vertex = pending.pop()) {
    if (row.has(vertex)) continue;
    row.set(vertex, row.size);
    pending.push(...edges.filter(({ source }) => source === vertex).map(({ target }) => target).reverse());
  }
  return row;
}

/** Where each vertex is drawn to. With many networks, a vertex belongs to the smallest of its own. @param {Graph} graph */
function anchors(graph) {
  const depth = depths(graph);
  const count = (/** @type {string} */ network) => graph.networks.get(network)?.length ?? 0;
  /** @type {Map<string, Vertex[]>} */
  const areas = new Map();
  for (const vertex of graph.vertices.values()) {
    const home = graph.vertices.size <= 12 ? "" : [...vertex.networks].sort((a, b) => count(a) - count(b))[0] ?? "";
    areas.set(home, [...(areas.get(home) ?? []), vertex]);
  }
  const discs = [...areas].map(([name, members]) => ({ name, members, radius: 60 + 85 * Math.sqrt(members.length), x: NaN, y: NaN }));
  const discOf = new Map(discs.flatMap((disc) => disc.members.map((vertex) => [vertex, disc])));
  const links = [...graph.edges.values()].flatMap(({ source, target }) => {
    const [from, to] = [discOf.get(source), discOf.get(target)];
    return from && to && from !== to ? [{ source: from, target: to }] : [];
  });
  d3.forceSimulation(discs)
    .force("link", d3.forceLink(links).distance(300).strength(0.01))
    .force("apart", d3.forceCollide((/** @type {typeof discs[0]} */ disc) => disc.radius).iterations(3))
    .force("x", d3.forceX().strength(0.025))
    .force("y", d3.forceY().strength(0.04))
    .stop()
    .tick(250);
  return new Map(discs.flatMap(({ members, x, y }) => {
    const all = members.map((vertex) => depth.get(vertex) ?? 0);
    const middle = (Math.min(...all) + Math.max(...all)) / 2;
    const step = discs.length > 1 ? STEP * 0.7 : STEP;
    return members.map((vertex, i) => [vertex, { x: x + (all[i] - middle) * step, y }]);
  }));
}

/** Sets `x` and `y`. Nothing moves unless a vertex or an allowed edge is new. @param {Graph} graph @param {Graph} former */
export function layOut(graph, former) {
  const vertices = [...graph.vertices.values()];
  for (const vertex of vertices) {
    const { x, y } = former.vertices.get(vertex.id) ?? vertex;
    Object.assign(vertex, { x, y });
  }
  const edges = [...graph.edges.values()].filter((edge) => edge.verdict !== "dropped" && edge.source !== edge.target);
  if (vertices.every((vertex) => former.vertices.has(vertex.id)) && edges.every((edge) => former.edges.has(edge.id))) return;

  const anchor = anchors(graph);
  const of = (/** @type {Vertex} */ vertex) => anchor.get(vertex) ?? { x: 0, y: 0 };
  rows(vertices, edges).forEach((row, vertex) => Object.assign(vertex, { x: of(vertex).x, y: of(vertex).y + 80 * (row / vertices.length - 0.5) }));
  const near = edges.filter(({ source, target }) => of(source).y === of(target).y).map(({ source, target }) => ({ source, target }));
  const isSmall = vertices.length <= 12;
  d3.forceSimulation(vertices)
    .force("link", d3.forceLink(near).distance(isSmall ? STEP : 130).strength(0.05))
    .force("repel", d3.forceManyBody().strength(isSmall ? -1500 : -250).distanceMax(420))
    .force("apart", d3.forceCollide(isSmall ? 80 : 52))
    .force("x", d3.forceX((/** @type {Vertex} */ vertex) => of(vertex).x).strength(isSmall ? 0.9 : 0.3))
    .force("y", d3.forceY((/** @type {Vertex} */ vertex) => of(vertex).y).strength(isSmall ? 0.08 : 0.15))
    .alphaDecay(0.04)
    .stop()
    .tick(150);
}
