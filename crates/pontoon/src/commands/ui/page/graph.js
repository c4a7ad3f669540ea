// Turns the daemon's report into vertices and edges.

export const OUTSIDE = "outside";

/** @param {Traffic} traffic @returns {Graph} */
export function graphOf(traffic) {
  /** @type {Graph} */
  const graph = { vertices: new Map(), edges: new Map(), networks: new Map() };
  /** @param {Party} party */
  const vertexOf = (party) => {
    const name = party.Service || party.Container || (party.IsOutside ? OUTSIDE : "unknown");
    const id = party.Service ? `service ${name}` : party.Container ? `container ${name}` : name;
    const vertex = graph.vertices.get(id) ?? { id, name, networks: new Set(), endpoints: [], lookups: [], x: NaN, y: NaN };
    graph.vertices.set(id, vertex);
    return vertex;
  };
  for (const endpoint of traffic.Endpoints) {
    const vertex = vertexOf(endpoint);
    vertex.endpoints.push(endpoint);
    endpoint.Networks.forEach((network) => vertex.networks.add(network));
  }
  for (const flow of traffic.Flows) {
    const source = vertexOf(flow.From);
    if (flow.Verdict === "failed") {
      source.lookups.push(flow);
      continue;
    }
    const target = vertexOf(flow.To);
    const id = JSON.stringify([source.id, target.id, flow.Verdict]);
    const edge = graph.edges.get(id) ?? { id, source, target, verdict: flow.Verdict, flows: [], bytes: 0 };
    graph.edges.set(id, edge);
    edge.flows.push(flow);
    edge.bytes += flow.SentBytes + flow.ReceivedBytes;
    // Containers that have ended, or run where nobody reports them.
    if (!flow.From.IsOutside && !flow.To.IsOutside) {
      [source, target].filter((vertex) => !vertex.endpoints.length).forEach((vertex) => vertex.networks.add(flow.Network));
    }
  }
  graph.vertices = new Map([...graph.vertices].sort(([, a], [, b]) => a.name.localeCompare(b.name)));
  graph.edges = new Map([...graph.edges].sort(([a], [b]) => a.localeCompare(b)));
  for (const vertex of graph.vertices.values()) {
    for (const network of vertex.networks) graph.networks.set(network, [...(graph.networks.get(network) ?? []), vertex]);
  }
  return graph;
}

/** @param {Flow} flow */
export function portOf(flow) {
  if (!flow.Port) return flow.Protocol || "packets";
  return flow.Protocol === "tcp" ? `${flow.Port}` : `${flow.Port}/${flow.Protocol}`;
}

/** @param {Edge} edge */
export function portsOf(edge) {
  const ports = [...new Set(edge.flows.map(portOf))].sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  return ports.slice(0, 2).join(", ") + (ports.length > 2 ? ` +${ports.length - 2}` : "");
}

/** @param {Vertex} vertex @param {string} search */
export function matches(vertex, search) {
  const texts = [vertex.name, ...vertex.networks, ...vertex.endpoints.flatMap((endpoint) => [endpoint.Container, endpoint.Node])];
  return texts.some((text) => text.toLowerCase().includes(search.toLowerCase()));
}
