// Turns the daemon's report into vertices and edges, and filters them.

export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {Vertex["kind"]} kind @param {string} id @param {string} name @param {string} group @returns {Vertex} */
export function newVertex(kind, id, name, group) {
  return { kind, id, name, label: name, group, networks: new Set(), endpoints: [], lookups: [], members: [], isMatch: false };
}

/**
 * Each group has outside peers of its own, so that they do not tie all stacks together.
 * @param {"from" | "to"} side @param {string} group @param {string} [domain]
 */
export function outsideVertex(side, group, domain) {
  const name = domain || "outside";
  return newVertex("outside", `${side} ${name} of ${group}`, name, group);
}

/** Returns the graph's vertex with the same id, if it has one already. @param {Graph} graph @param {Vertex} vertex */
export function addVertex(graph, vertex) {
  const known = graph.vertices.get(vertex.id) ?? vertex;
  graph.vertices.set(vertex.id, known);
  return known;
}

/** @param {Graph} graph @param {Vertex} source @param {Vertex} target @param {Flow} flow */
export function addFlow(graph, source, target, flow) {
  const verdict = verdictOf(flow);
  const id = [source.id, target.id, verdict].join("*");
  const edge = graph.edges.get(id) ?? { id, source, target, verdict, flows: [], bytes: 0 };
  graph.edges.set(id, edge);
  edge.flows.push(flow);
  edge.bytes += flow.SentBytes + flow.ReceivedBytes;
}

/** Tells refused flows from other allowed ones, like `flows::is_refused`. @param {Flow} flow */
export function verdictOf(flow) {
  if (flow.Verdict !== "allowed" || flow.Answered || !flow.Refused) return flow.Verdict;
  const isStream = flow.Connections === 1 && flow.LastSeen - flow.FirstSeen >= 10;
  return flow.Protocol === "udp" && (flow.Refused < flow.Connections || isStream) ? "allowed" : "refused";
}

/** Returns null for an outside peer. @param {Graph} graph @param {Party} party @param {string[]} networks */
function addService(graph, { Service, Container, Stack, IsOutside }, networks) {
  const name = Service || Container;
  if (!name && IsOutside) return null;
  const network = networks.toSorted().find((network) => network !== "ingress") ?? networks[0];
  const group = Stack ? `stack ${Stack}` : `network ${network ?? "none"}`;
  const id = name ? `${Service ? "service" : "container"} ${name}` : `unknown of ${group}`;
  const vertex = addVertex(graph, newVertex("service", id, name || "unknown", group));
  if (Stack && name.startsWith(`${Stack}_`)) vertex.label = name.slice(Stack.length + 1);
  // Only flows tell the networks of containers that have ended, or that nobody reports.
  if (!vertex.endpoints.length) networks.forEach((network) => vertex.networks.add(network));
  return vertex;
}

/** Accepts `53` for all protocols, `53/udp`, and `icmp`. @param {Flow} flow @param {string} port */
function hasPort({ Port, Protocol }, port) {
  return [`${Port}`, `${Port}/${Protocol}`, Protocol].includes(port.toLowerCase());
}

/** @param {Flow} flow @param {View} view */
function passes(flow, { network, port, verdict }) {
  // Outside peers and lookups belong to all networks of their container.
  const isInside = !flow.From.IsOutside && !flow.To.IsOutside && flow.Verdict !== "failed";
  if (network && isInside && flow.Network !== network) return false;
  return (!port || hasPort(flow, port)) && (!verdict || verdictOf(flow) === verdict);
}

/** @param {Vertex} vertex @param {View} view */
function isPicked(vertex, { stack, network }) {
  return (!stack || vertex.group === `stack ${stack}`) && (!network || vertex.networks.has(network));
}

/** @param {Vertex} vertex @param {View} view */
function isFound(vertex, { search = "" }) {
  const texts = [vertex.name, ...vertex.networks, ...vertex.endpoints.flatMap((endpoint) => [endpoint.Container, endpoint.Node])];
  return texts.some((text) => text.toLowerCase().includes(search.toLowerCase()));
}

/** Sorts by id, so that the order of a report does not change the layout. @template {{id: string}} T @param {T[]} items */
function sorted(items) {
  return new Map(items.toSorted((a, b) => byName(a.id, b.id)).map((item) => [item.id, item]));
}

/** Keeps the vertices that the view asks for, and their peers. @param {Graph} graph @param {View} view @returns {Graph} */
function narrow(graph, view) {
  for (const vertex of graph.vertices.values()) vertex.isMatch = isFound(vertex, view);
  const edges = [...graph.edges.values()].filter(({ source, target }) =>
    (source.isMatch || target.isMatch) && (isPicked(source, view) || isPicked(target, view)));
  const vertices = new Set(edges.flatMap(({ source, target }) => [source, target]));
  if (!view.port && !view.verdict) {
    for (const vertex of graph.vertices.values()) {
      if (vertex.isMatch && isPicked(vertex, view)) vertices.add(vertex);
    }
  }
  return { vertices: sorted([...vertices]), edges: sorted(edges) };
}

/** @param {Traffic} traffic @param {View} view */
export function graphOf(traffic, view) {
  /** @type {Graph} */
  const graph = { vertices: new Map(), edges: new Map() };
  for (const endpoint of traffic.Endpoints) {
    const vertex = addService(graph, endpoint, endpoint.Networks);
    vertex?.endpoints.push(endpoint);
    endpoint.Networks.forEach((network) => vertex?.networks.add(network));
  }
  for (const flow of traffic.Flows.filter((flow) => passes(flow, view))) {
    const networks = flow.Network ? [flow.Network] : [];
    const client = addService(graph, flow.From, networks);
    if (flow.Verdict === "failed") {
      client?.lookups.push(flow);
      continue;
    }
    const server = addService(graph, flow.To, networks);
    const group = (client ?? server)?.group ?? `network ${flow.Network}`;
    const domain = flow.Protocol === "lookup" ? flow.To.Address : flow.To.Domain;
    const source = client ?? addVertex(graph, outsideVertex("from", group, flow.From.Domain));
    const target = server ?? addVertex(graph, outsideVertex("to", group, domain));
    addFlow(graph, source, target, flow);
  }
  return narrow(graph, view);
}

/** @param {Graph} graph */
export function servicesOf(graph) {
  return [...graph.vertices.values()].filter((vertex) => vertex.kind === "service");
}

/** A stack's title is its name, and a network's is `network NAME`. @param {string} group */
export function titleOf(group) {
  return group.replace(/^stack /, "");
}

/** @param {Flow} flow */
export function portOf(flow) {
  if (!flow.Port) return flow.Protocol || "packets";
  return flow.Protocol === "tcp" ? `${flow.Port}` : `${flow.Port}/${flow.Protocol}`;
}

/** @param {Edge} edge */
export function portsOf(edge) {
  const ports = [...new Set(edge.flows.map(portOf))].sort(byName);
  return ports.length > 2 ? `${ports[0]} +${ports.length - 1}` : ports.join(", ");
}
