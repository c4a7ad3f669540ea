// Has dagre place one part of the graph in layers, and leads the edges around the boxes.

/** @typedef {import("@dagrejs/dagre").Graph} Placed */

const HEIGHT = 36;
const LABEL_HEIGHT = 16;
/** The room above a box for each edge to itself. */
const LOOP = 24;
const GAP = 22;

/** Arranges vertices without edges, which dagre would put into one long layer. @param {Part["vertices"]} vertices @param {boolean} isDownward */
function grid(vertices, isDownward) {
  const width = Math.max(...vertices.map((vertex) => vertex.width));
  const columns = Math.min(isDownward ? 2 : Infinity, Math.ceil(Math.sqrt(vertices.length / 3)));
  const cells = vertices.map(({ id }, i) =>
    ({ id, x: (i % columns) * (width + GAP), y: Math.floor(i / columns) * (HEIGHT + GAP), width, height: HEIGHT }));
  return { cells, width: columns * (width + GAP) - GAP, height: cells[cells.length - 1].y + HEIGHT };
}

/** Makes the blocks that dagre places: a vertex with room for its loops, or a grid. @param {Part} part @param {boolean} isDownward */
function blocksOf({ vertices, edges }, isDownward) {
  const linked = new Set(edges.flatMap(({ source, target }) => [source, target]));
  const idle = Map.groupBy(vertices.filter(({ id }) => !linked.has(id)), (vertex) => vertex.frame);
  const grids = [...idle].map(([frame, members]) => ({ id: `grid ${frame}`, frame, ...grid(members, isDownward) }));
  const singles = vertices.filter(({ id }) => linked.has(id)).map(({ id, frame, width: own }) => {
    const loops = edges.filter(({ source, target }) => source === id && target === id);
    if (isDownward) {
      const x = loops.reduce((sum, loop) => sum + loop.width + 8, 0);
      return { id, frame, width: own + 2 * x, height: HEIGHT, cells: [{ id, x, y: 0, width: own, height: HEIGHT }] };
    }
    const width = Math.max(own, ...loops.map((loop) => loop.width + 40));
    const y = loops.length * LOOP;
    return { id, frame, width, height: HEIGHT + 2 * y, cells: [{ id, x: 0, y, width, height: HEIGHT }] };
  });
  return [...singles, ...grids];
}

/** Converts from dagre, whose `x` and `y` are the middle. @param {Box} box */
function cornered({ x, y, width, height }) {
  return { x: x - width / 2, y: y - height / 2, width, height };
}

/** @param {Box} box @param {number} index @returns {Route} */
function loopAbove({ x, y, width }, index) {
  const left = x + 18 - 4 * index;
  const right = x + width - 18 + 4 * index;
  const top = y - LOOP * (index + 1) + 4;
  const points = [{ x: left, y }, { x: left, y: top }, { x: right, y: top }, { x: right, y }];
  return { points, label: { x: x + width / 2, y: top } };
}

/** @param {Box} box @param {number} index @param {Part["edges"]} loops @returns {Route} */
function loopBeside({ x, y, height }, index, loops) {
  const left = loops.slice(0, index).reduce((left, loop) => left - loop.width - 8, x - 8) - loops[index].width / 2;
  const top = y + 4 - index;
  const bottom = y + height - 4 + index;
  const points = [{ x, y: top }, { x: left, y: top }, { x: left, y: bottom }, { x, y: bottom }];
  return { points, label: { x: left, y: y + height / 2 } };
}

/**
 * Dagre's own lines cut the corners of wider boxes. These run straight through each layer, and bend
 * only between the layers, where there is no box.
 * @param {Placed} placed @param {Map<string, Box>} boxes @param {boolean} isDownward
 */
function routes(placed, boxes, isDownward) {
  const along = isDownward ? "y" : "x";
  const across = isDownward ? "x" : "y";
  const length = isDownward ? "height" : "width";
  const breadth = isDownward ? "width" : "height";
  /** @type {Box[]} */
  const blocks = placed.nodes().map((id) => placed.node(id)).filter((node) => node.cells);
  const inLayer = Map.groupBy([...blocks, ...placed.edges().map((edge) => placed.edge(edge))], (box) => Math.round(box[along]));
  const reach = new Map([...inLayer].map(([layer, all]) => [layer, Math.max(...all.map((box) => box[length])) / 2]));

  const lines = placed.edges().map((edge) => {
    const { x, y, points } = placed.edge(edge);
    /** @type {Point[]} */
    const stops = [placed.node(edge.v), ...points.slice(1, -1), placed.node(edge.w)].map(({ x, y }) => ({ x, y }));
    return { ...edge, stops, label: { x, y }, sign: Math.sign(stops[1][along] - stops[0][along]) };
  });
  const boxOf = (/** @type {string} */ id) => /** @type {Box} */ (boxes.get(id));
  // The edges on one side of a box are spread over that side, in the order in which they leave.
  const ends = lines.flatMap(({ v, w, stops, sign }) => [
    { id: v, side: sign, stop: stops[0], next: stops[1] },
    { id: w, side: -sign, stop: stops[stops.length - 1], next: stops[stops.length - 2] },
  ]);
  for (const side of Map.groupBy(ends, ({ id, side }) => `${side} ${id}`).values()) {
    const step = Math.min(14, (boxOf(side[0].id)[breadth] - 4) / side.length);
    side.sort((a, b) => a.next[across] - b.next[across]);
    side.forEach(({ stop }, i) => (stop[across] += step * (i - (side.length - 1) / 2)));
  }
  return new Map(lines.map(({ name = "", v, w, stops, label, sign }) => {
    /** @param {Point} stop @param {number} distance */
    const beyond = (stop, distance) => ({ ...stop, [along]: stop[along] + sign * distance });
    const points = stops.flatMap((stop) => {
      const half = reach.get(Math.round(stop[along]));
      return half ? [beyond(stop, -half - 12), beyond(stop, half + 6)] : [];
    });
    points[0] = beyond(stops[0], boxOf(v)[length] / 2);
    points[points.length - 1] = beyond(stops[stops.length - 1], -boxOf(w)[length] / 2);
    return [name, { points, label }];
  }));
}

/**
 * Dagre's order leaves crossings that a swap of two neighbours in a layer removes.
 * @param {Placed} graph @param {(graph: Placed) => void} order
 */
function untangle(graph, order) {
  order(graph);
  const place = (/** @type {string} */ id) => graph.node(id).order;
  /** Counts the crossings that a swap would save on one side. @param {string[]} first @param {string[]} second */
  const saved = (first = [], second = []) => first.flatMap((a) => second.map((b) => Math.sign(place(a) - place(b)))).reduce((a, b) => a + b, 0);
  const movable = graph.nodes().filter((id) => place(id) !== undefined && graph.node(id).dummy !== "border");
  for (const layer of Map.groupBy(movable, (id) => `${graph.node(id).rank} ${graph.parent(id)}`).values()) {
    layer.sort((a, b) => place(a) - place(b));
    for (let i = 1; i < layer.length; i++) {
      const [a, b] = layer.slice(i - 1, i + 1);
      const gain = saved(graph.predecessors(a), graph.predecessors(b)) + saved(graph.successors(a), graph.successors(b));
      if (gain <= 0 || place(a) + 1 !== place(b)) continue;
      graph.node(a).order++;
      graph.node(b).order--;
      layer.splice(i - 1, 2, b, a);
    }
  }
}

/** @param {Part} part @param {boolean} isDownward @returns {Layout} */
export function layers(part, isDownward) {
  const placed = new dagre.Graph({ compound: true, multigraph: true });
  placed.setGraph({ rankdir: isDownward ? "TB" : "LR", nodesep: GAP, edgesep: 20, ranksep: isDownward ? 56 : 64 });
  const blocks = blocksOf(part, isDownward);
  for (const block of blocks) {
    placed.setNode(block.id, block);
    if (block.frame) placed.setNode(block.frame, {}).setParent(block.id, block.frame);
  }
  for (const { id, source, target, width } of part.edges) {
    if (source !== target) placed.setEdge(source, target, { width, height: LABEL_HEIGHT, labelpos: "c" }, id);
  }
  dagre.layout(placed, { useDynamic: false, customOrder: untangle });

  /** @type {Map<string, Box>} */
  const frames = new Map();
  /** @type {Map<string, Box>} */
  const boxes = new Map();
  for (const { id, frame, cells } of blocks) {
    const { x, y } = cornered(placed.node(id));
    for (const cell of cells) boxes.set(cell.id, { ...cell, x: x + cell.x, y: y + cell.y });
    if (frame) frames.set(frame, cornered(placed.node(frame)));
  }
  const all = routes(placed, boxes, isDownward);
  boxes.forEach((box, id) => {
    const loops = part.edges.filter(({ source, target }) => source === id && target === id);
    loops.forEach((edge, i) => all.set(edge.id, isDownward ? loopBeside(box, i, loops) : loopAbove(box, i)));
  });
  const { width, height } = placed.graph();
  return { width, height, frames, boxes, routes: all };
}
