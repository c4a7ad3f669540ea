// The contents of the panel beside the map.

import { html, several, size, svg } from "./dom.js";
import { portOf, portsOf, verdictOf } from "./graph.js";

/** The most lines of a list. */
const MOST = 100;
/** The kinds of a tunnel's paths, with the most notable last. */
const KINDS = ["idle", "lan", "direct", "relayed", "tcp", "unreachable"];

/** @template T @param {T[]} items @param {(item: T) => HTMLElement} line */
function list(items, line) {
  const more = items.length > MOST ? [html("li", { class: "hint" }, `and ${items.length - MOST} more`)] : [];
  return html("ul", {}, ...items.slice(0, MOST).map(line), ...more);
}

/** @param {string} tone @param {string} title @param {string[]} details */
function line(tone, title, ...details) {
  return html("li", { class: tone }, title, ...details.filter(Boolean).map((text) => html("small", {}, text)));
}

/** @param {string} text */
function hint(text) {
  return html("p", { class: "hint" }, text);
}

/** A task is shown without its id. @param {Party} party */
function nameOf({ Service, Container, Address, Domain, Node }) {
  if (Domain) return Address ? `${Domain} (${Address})` : Domain;
  const name = Container.startsWith(`${Service}.`) ? Container.slice(0, Container.lastIndexOf(".")) : Container;
  return (name || Service || Address) + (Node ? ` on ${Node}` : "");
}

/** A line that selects its edge. @param {Edge} edge */
function edgeLine(edge) {
  const count = edge.flows.reduce((sum, flow) => sum + flow.Connections, 0);
  const reason = edge.verdict === "refused" ? "the port is closed" : edge.flows[0].Reason;
  const details = edge.verdict === "allowed" ? `${several(count, "connection")} · ${size(edge.bytes)}` : `${count}× ${edge.verdict}: ${reason}`;
  const title = `${edge.source.name} → ${edge.target.name} · ${portsOf(edge)}`;
  return html("li", { class: edge.verdict }, html("button", { type: "button", "data-edge": edge.id }, title, html("small", {}, details)));
}

/** @param {Flow} flow */
function lookupLine(flow) {
  return line("failed", `${nameOf(flow.From)} asked for ${flow.To.Address}`, `${flow.Connections}×: ${flow.Reason}`);
}

/** @template T @param {string} title @param {T[]} items @param {(item: T) => HTMLElement} line */
function section(title, items, line) {
  return items.length ? [html("h2", {}, title), list(items, line)] : [];
}

/** @param {Path} path */
function toneOf(path) {
  if (path.Kind === "unreachable") return "dropped";
  if (path.Kind) return path.Kind === "relayed" || path.Kind === "tcp" ? "audited" : "allowed";
  return path.RoundTripMicroseconds === null || path.IsNarrow ? "audited" : "allowed";
}

/** @param {Path} path */
function roundTrip({ RoundTripMicroseconds: time, Kind }) {
  if (time === null) return Kind ? "" : "no ping reply yet";
  return `${(time / 1000).toFixed(time < 10_000 ? 2 : 0)} ms`;
}

/** Names a path of the swarm's tunnel as `pontoon node ls` does. @param {Path} path */
function kindOf({ Kind = "", Relay }) {
  if (Relay) return `${Kind === "tcp" ? "TCP, " : ""}relayed by ${Relay}`;
  return Kind === "lan" || Kind === "tcp" ? Kind.toUpperCase() : Kind;
}

/** @param {{ path: Path, from: string, ends: string[] }} one */
function pathLine({ path, from, ends }) {
  const mtu = path.MTU && `MTU ${path.MTU}${path.IsNarrow ? " (reduced)" : ""}`;
  const facts = [kindOf(path), roundTrip(path), mtu, path.IsEncrypted ? "encrypted" : "not encrypted"];
  return line(toneOf(path), ends.join(" ↔ "), facts.filter(Boolean).join(" · "), path.Reason ? `${from}: ${path.Reason}` : "");
}

/** The nodes in a ring, and a list of the paths between them. @param {Traffic} traffic */
function nodes({ Nodes, Silent, Anywhere = [] }) {
  const names = new Map(Nodes.map((node) => [node.Address, node.Name]));
  const tunnels = new Map(Anywhere.map((node) => [node.Address, node.Paths]));
  const all = Nodes.flatMap((node) => node.Paths.map((measured) => {
    const path = { ...tunnels.get(node.Address)?.find(({ Address }) => Address === measured.Address), ...measured };
    return { path, from: node.Name, ends: [node.Name, names.get(path.Address) ?? path.Name ?? path.Address].sort() };
  }));
  // Of a path's two directions, the worse one counts. The worst paths come first.
  all.sort((a, b) => toneOf(a.path).localeCompare(toneOf(b.path)) || KINDS.indexOf(a.path.Kind ?? "") - KINDS.indexOf(b.path.Kind ?? ""));
  const paths = [...new Map(all.map((one) => [one.ends.join(), one])).values()];
  paths.sort((a, b) => toneOf(b.path).localeCompare(toneOf(a.path)) || a.ends.join().localeCompare(b.ends.join()));
  const ring = [...new Set([...Nodes.map((node) => node.Name), ...paths.flatMap(({ ends }) => ends), ...Silent])].sort();
  const height = ring.length > 2 ? 190 : 70;
  /** @param {string} name */
  const place = (name) => {
    const angle = 2 * Math.PI * (ring.indexOf(name) / ring.length - (ring.length > 2 ? 0.25 : 0.5));
    return { x: 180 + (ring.length > 1 ? 130 * Math.cos(angle) : 0), y: height / 2 + 5 + (ring.length > 2 ? 66 * Math.sin(angle) : 0) };
  };
  const lines = paths.slice(0, 5 * MOST).map(({ path, ends }) => {
    const [a, b] = ends.map(place);
    const label = paths.length <= 3 ? [svg("text", { x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 + 4 }, kindOf(path) || roundTrip(path))] : [];
    return svg("g", { class: toneOf(path) }, svg("line", { x1: a.x, y1: a.y, x2: b.x, y2: b.y }), ...label);
  });
  const dots = ring.map((name) => {
    const { x, y } = place(name);
    const label = ring.length <= 16 ? [svg("text", { x, y: y < height / 2 ? y - 14 : y + 23 }, name)] : [];
    const isSilent = !Nodes.some((node) => node.Name === name);
    return svg("g", { class: isSilent ? "silent" : "" }, svg("title", {}, name), svg("circle", { cx: x, cy: y, r: 8 }), ...label);
  });
  return [
    html("h2", {}, several(ring.length, "node")),
    svg("svg", { id: "nodes", viewBox: `0 0 360 ${height + 10}`, role: "img", "aria-label": "Paths between the nodes" }, ...lines, ...dots),
    ...(Silent.length ? [hint(`No report from ${Silent.join(", ")}: down, or running Docker.`)] : []),
    list(paths, pathLine),
  ];
}

/** @param {Graph} graph @param {Traffic} traffic */
export function overview(graph, traffic) {
  const edges = [...graph.edges.values()];
  const lost = traffic.LostRecords + traffic.LostPackets;
  return [
    ...(graph.vertices.size && !edges.length ? [html("h2", {}, "No traffic in this period"), hint("Connections appear a second after they are made.")] : []),
    ...section("Not allowed", edges.filter((edge) => edge.verdict === "dropped" || edge.verdict === "audited"), edgeLine),
    ...section("Refused by the server", edges.filter((edge) => edge.verdict === "refused"), edgeLine),
    ...nodes(traffic),
    ...section("Failed lookups", [...graph.vertices.values()].flatMap((vertex) => vertex.lookups), lookupLine),
    ...(lost ? [hint(`Lost for lack of room: ${several(traffic.LostRecords, "record")}, ${several(traffic.LostPackets, "packet")}.`)] : []),
    hint("Select an edge to see its flows, or two services to learn whether one reaches the other."),
  ];
}

/** @param {Edge} edge */
export function edgeDetails(edge) {
  return [
    html("h2", {}, `${edge.source.name} → ${edge.target.name}`),
    hint(`${several(edge.flows.length, "flow")}, ${edge.verdict}`),
    list(edge.flows.toSorted((a, b) => b.LastSeen - a.LastSeen), (flow) =>
      line(verdictOf(flow), `${nameOf(flow.From)} → ${nameOf(flow.To)} · ${portOf(flow)}`, flow.Reason, flow.IsProbe ? "marked as a probe of network explain" : "",
        `${several(flow.Connections, "connection")}${flow.Refused ? `, ${flow.Refused} refused` : ""} · sent ${size(flow.SentBytes)} · received ${size(flow.ReceivedBytes)}`,
        `${flow.Network && `on ${flow.Network} · `}last at ${new Date(flow.LastSeen * 1000).toLocaleTimeString()}`)),
  ];
}

/** @param {"from" | "to"} side @param {Rule[] | null} rules */
function ruleLines(side, rules) {
  if (!rules?.length) return [line(rules ? "rule" : "", `${side} ${rules ? "nobody" : "anybody"}`)];
  return rules.map(({ Text, Origin, Unmatched }) =>
    line(Unmatched.length ? "audited" : "rule", `${side} ${Text}`, Origin, ...Unmatched.map((peer) => `${peer} matches nothing`)));
}

/** Lists the rules once for all networks on which they are the same. @param {Vertex} vertex @param {Policies | string} policies */
function rules(vertex, policies) {
  if (typeof policies === "string") return [hint(policies)];
  const own = policies.Policies.filter((policy) => policy.Name === vertex.name);
  if (!own.length) return [hint("No node reports its rules.")];
  const alike = Map.groupBy(own, (policy) => JSON.stringify({ ...policy, Network: "" }));
  return [...alike.values()].flatMap((same) => {
    const { Mode, From, To, Warnings } = same[0];
    const mode = { enforce: "Enforced", audit: "In audit mode" }[Mode] ?? "Open";
    const networks = same.map((policy) => policy.Network).join(", ");
    const lines = [...Warnings.map((warning) => line("dropped", warning)), ...ruleLines("from", From), ...ruleLines("to", To)];
    return [html("p", {}, networks ? `${mode} on ${networks}` : mode), list(lines, (item) => item)];
  });
}

/** @param {Graph} graph @param {Vertex} vertex @param {Policies | string} policies */
export function vertexDetails(graph, vertex, policies) {
  const edges = [...graph.edges.values()];
  return [
    html("h2", {}, vertex.name),
    ...(vertex.endpoints.length ? [hint("Select a second service to learn whether this one reaches it.")] : []),
    ...(vertex.kind === "service" ? [html("h2", {}, "Rules"), ...rules(vertex, policies)] : []),
    ...section("Incoming", edges.filter((edge) => edge.target.id === vertex.id), edgeLine),
    ...section("Outgoing", edges.filter((edge) => edge.source.id === vertex.id), edgeLine),
    ...section("Failed lookups", vertex.lookups, lookupLine),
    ...section("Containers", vertex.endpoints, (endpoint) => line("", nameOf(endpoint), endpoint.Networks.join(", "))),
  ];
}

/**
 * Runs `pontoon network explain` for a container of `from`, at first with a port that `to` is called on.
 * @param {Graph} graph @param {Vertex} from @param {Vertex} to @param {(query: URLSearchParams) => Promise<Explanation>} ask
 */
export function explanation(graph, from, to, ask) {
  const [source, target] = [from.endpoints[0], to.endpoints[0]];
  const incoming = [...graph.edges.values()].filter((edge) => edge.target === to).sort((a, b) => Number(b.source === from) - Number(a.source === from));
  const called = incoming.flatMap((edge) => edge.flows).find((flow) => flow.Port && flow.Protocol !== "sctp");
  const port = html("input", { value: called ? portOf(called) : "", placeholder: "Port; empty for a ping", "aria-label": "Port" });
  const form = html("form", {}, port, html("button", {}, "Explain"));
  const result = html("div", { id: "explanation", "aria-live": "polite" });
  const run = async () => {
    result.replaceChildren(hint("Trying …"));
    const query = new URLSearchParams({ node: source.Node, from: source.Container, to: target && !target.IsTask ? target.Container : to.name, port: port.value });
    try {
      const { Reached, Wrong, Steps } = await ask(query);
      const verdict = Reached ? `${from.name} reaches ${to.name}.` : Wrong ? `${from.name} does not reach ${to.name}. First problem: ${Wrong}.` : "No problem was found.";
      const steps = Steps.toSorted((a, b) => Number(b.State === "wrong") - Number(a.State === "wrong"));
      result.replaceChildren(html("p", {}, html("b", {}, verdict)),
        list(steps, (step) => line({ ok: "allowed", wrong: "dropped" }[step.State] ?? "", step.Name, step.Text, step.Advice && `What to do: ${step.Advice}`)));
    } catch (error) {
      result.replaceChildren(line("dropped", "Cannot explain", /** @type {Error} */ (error).message));
    }
  };
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    run();
  });
  run();
  return [html("h2", {}, `Does ${from.name} reach ${to.name}?`), form, result];
}
