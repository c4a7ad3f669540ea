// Decides what is drawn. The swarm's state and the running containers give the vertices, and the flows are laid over them.

import { outcomeOf, outdated } from "./outcomes.js";

export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @type {Party} */
const NOBODY = { Service: "", Stack: "", Container: "", Node: "", Address: "", Domain: "", IsOutside: false };

/** @returns {Graph} */
export function emptyGraph() {
  return { vertices: new Map(), edges: new Map() };
}

/** @param {Vertex["kind"]} kind @param {string} id @param {string} name @param {string} group @returns {Vertex} */
export function newVertex(kind, id, name, group) {
  return { kind, id, name, label: name, group, networks: new Set(), service: null, endpoints: [], lookups: [], members: [], isMatch: false };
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
  const verdict = outcomeOf(flow);
  const id = [source.id, target.id, verdict].join("*");
  const edge = graph.edges.get(id) ?? { id, source, target, verdict, flows: [], bytes: 0 };
  graph.edges.set(id, edge);
  edge.flows.push(flow);
  edge.bytes += flow.SentBytes + flow.ReceivedBytes;
}

/** @param {Party} party */
function idOf({ Service, Container }) {
  return Service ? `service ${Service}` : Container && `container ${Container}`;
}

/** Returns null for an outside peer. @param {Graph} graph @param {Party} party @param {string[]} networks */
function addService(graph, party, networks) {
  const { Service, Container, Stack, IsOutside } = party;
  const name = Service || Container;
  if (!name && IsOutside) return null;
  const network = networks.toSorted().find((network) => network !== "ingress") ?? networks[0];
  const group = Stack ? `stack ${Stack}` : `network ${network ?? "none"}`;
  const vertex = addVertex(graph, newVertex("service", idOf(party) || `unknown of ${group}`, name || "unknown", group));
  if (Stack && name.startsWith(`${Stack}_`)) vertex.label = name.slice(Stack.length + 1);
  // Only flows tell the networks of containers that nobody reports.
  if (!vertex.service && !vertex.endpoints.length) networks.forEach((network) => vertex.networks.add(network));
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
  return (!port || hasPort(flow, port)) && (!verdict || outcomeOf(flow) === verdict);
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
  return new Map(items.toSorted((a, b) => (a.id < b.id ? -1 : 1)).map((item) => [item.id, item]));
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

/** The services and containers that exist now. @param {Overview | null} swarm @param {Traffic} traffic */
function present(swarm, traffic) {
  const graph = emptyGraph();
  for (const service of swarm?.Services ?? []) {
    const vertex = addService(graph, { ...NOBODY, Service: service.Name, Stack: service.Stack }, service.Networks);
    if (vertex) vertex.service = service;
  }
  for (const endpoint of traffic.Endpoints) {
    // The tasks of a removed service take a while to stop.
    if (swarm && endpoint.IsTask && !graph.vertices.has(idOf(endpoint))) continue;
    const vertex = addService(graph, endpoint, endpoint.Networks);
    vertex?.endpoints.push(endpoint);
    endpoint.Networks.forEach((network) => vertex?.networks.add(network));
  }
  return graph;
}

/** Adds a flow as an edge, with the vertices that the graph lacks. @param {Graph} graph @param {Flow} flow */
function connect(graph, flow) {
  const networks = flow.Network ? [flow.Network] : [];
  const client = addService(graph, flow.From, networks);
  const server = addService(graph, flow.To, networks);
  const group = (client ?? server)?.group ?? `network ${flow.Network}`;
  const domain = flow.Protocol === "lookup" ? flow.To.Address : flow.To.Domain;
  const source = client ?? addVertex(graph, outsideVertex("from", group, flow.From.Domain));
  const target = server ?? addVertex(graph, outsideVertex("to", group, domain));
  addFlow(graph, source, target, flow);
}

/** Names the servers that the nodes know only by a service's address. @param {Overview | null} swarm @param {Flow[]} flows */
function withServices(swarm, flows) {
  const owners = new Map(swarm?.Services.flatMap((service) => service.Addresses.map((address) => [address, service])));
  return flows.map((flow) => {
    const owner = idOf(flow.To) || flow.To.IsOutside ? undefined : owners.get(flow.To.Address);
    return owner?.Networks.includes(flow.Network) ? { ...flow, To: { ...flow.To, Service: owner.Name, Stack: owner.Stack } } : flow;
  });
}

/** Returns a test for flows whose client or server is no longer there. @param {Graph} now @param {Overview | null} swarm @param {Traffic} traffic */
function orphanTest(now, swarm, traffic) {
  const existing = new Map(now.vertices);
  const reporting = new Set(traffic.Nodes.map((node) => node.Name));
  /** @param {Party} party @param {Flow} flow */
  const isGone = (party, flow) => {
    const vertex = existing.get(idOf(party));
    // A service may have the name of a removed one.
    if (vertex) return traffic.Time - flow.IdleSeconds + 1 < (vertex.service?.Created ?? 0);
    // Of the containers of a node without a report, nobody knows whether they still run.
    return idOf(party) && ((swarm && party.Service) || reporting.has(party.Node));
  };
  return (/** @type {Flow} */ flow) => {
    const { From, To } = flow;
    // A container may have ended because of its problem.
    if (outcomeOf(flow) !== "allowed") return isGone(To, flow) || (From.Service && isGone(From, flow));
    const isToNobody = idOf(To) ? existing.get(idOf(To))?.service?.Running === 0 : !To.IsOutside && !flow.ReceivedBytes;
    return isToNobody || isGone(To, flow) || isGone(From, flow);
  };
}

/** `swarm` is null unless the daemon is a manager. @param {Overview | null} swarm @param {Traffic} traffic @param {View} view @returns {Picture} */
export function pictureOf(swarm, traffic, view) {
  const now = present(swarm, traffic);
  const [earlier, strays, probes] = [emptyGraph(), emptyGraph(), emptyGraph()];
  const flows = withServices(swarm, traffic.Flows);
  const history = outdated(flows.filter((flow) => !flow.IsProbe && flow.Verdict !== "stray"));
  const isOrphan = orphanTest(now, swarm, traffic);
  for (const flow of flows.filter((flow) => passes(flow, view))) {
    if (flow.IsProbe) connect(probes, flow);
    else if (flow.Verdict === "stray") connect(strays, flow);
    else if (history.has(flow) || isOrphan(flow)) connect(earlier, flow);
    else if (flow.Verdict === "failed") addService(now, flow.From, [])?.lookups.push(flow);
    else connect(now, flow);
  }
  return {
    ...narrow(now, view),
    earlier: [...narrow(earlier, view).edges.values()],
    strays: [...narrow(strays, view).edges.values()],
    probes: [...narrow(probes, view).edges.values()],
  };
}

/** The word for what is wrong or under way in a service, or in one of a folded group. @param {Vertex} vertex @returns {string} */
export function troubleOf({ service, members }) {
  if (!service) return members.map(troubleOf).find(Boolean) ?? "";
  const kind = service.Conditions[0]?.Kind ?? "";
  if (kind === "finished" && !service.Running) return "";
  return kind || (!service.IsJob && service.Running < service.Wanted ? "lacks replicas" : "");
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
