// The contents of the panel beside the map.

import { html, several, size } from "./dom.js";
import { portOf, portsOf, troubleOf } from "./graph.js";
import { countOf, toneOf } from "./labels.js";
import { hint, line, list, section } from "./lists.js";
import { outcomeOf } from "./outcomes.js";

/** @type {Record<string, string>} */
const REPLIES = { refused: "refused: the port is closed", unanswered: "no answer" };

/** A task is shown without its id. @param {Party} party */
function nameOf({ Service, Container, Address, Domain, Node }) {
  if (Domain) return Address ? `${Domain} (${Address})` : Domain;
  const name = Container.startsWith(`${Service}.`) ? Container.slice(0, Container.lastIndexOf(".")) : Container;
  return (name || Service || Address) + (Node ? ` on ${Node}` : "");
}

/** @param {Edge} edge */
function captionOf(edge) {
  return `${edge.source.name} → ${edge.target.name} · ${portsOf(edge)}`;
}

/** @param {Edge} edge */
function summaryOf({ flows, verdict, bytes }) {
  const count = flows.reduce((sum, flow) => sum + flow.Connections, 0);
  if (verdict === "allowed") return `${count ? several(count, "connection") : "open connections"} · ${size(bytes)}`;
  // A flow's count includes the attempts that had another reply before.
  return REPLIES[verdict] ?? `${count ? `${count}× ` : ""}${verdict}: ${flows[0].Reason}`;
}

/** A line that selects its edge. @param {Edge} edge */
function edgeLine(edge) {
  return html("li", { class: edge.verdict }, html("button", { type: "button", "data-edge": edge.id }, captionOf(edge), html("small", {}, summaryOf(edge))));
}

/** @param {Edge} edge */
function idleOf({ flows }) {
  return flows.reduce((least, flow) => Math.min(least, flow.IdleSeconds), Infinity);
}

/** Lists edges that are not drawn, the latest first. @param {string} title @param {Edge[]} edges */
function undrawn(title, edges) {
  const ago = (/** @type {number} */ seconds) => (seconds < 120 ? `${seconds} s ago` : `${Math.floor(seconds / 60)} min ago`);
  return section(title, edges.toSorted((a, b) => idleOf(a) - idleOf(b)), (edge) => line("past", captionOf(edge), summaryOf(edge), ago(idleOf(edge))));
}

/** @param {Vertex} vertex */
function stateLine(vertex) {
  const trouble = troubleOf(vertex);
  const conditions = vertex.service?.Conditions.map(({ Kind, Text }) => `${Kind}: ${Text}`) ?? [];
  return line(`state ${toneOf(trouble)}`, `${vertex.name} · ${countOf(vertex)}`, ...(conditions.length ? conditions : [trouble]));
}

/** @param {Flow} flow */
function lookupLine(flow) {
  return line("failed", `${nameOf(flow.From)} asked for ${flow.To.Address}`, `${flow.Connections}×: ${flow.Reason}`);
}

/** @param {Picture} graph @param {Traffic} traffic @param {Element[]} nodes */
export function overview(graph, traffic, nodes) {
  const edges = [...graph.edges.values()];
  const lost = traffic.LostRecords + traffic.LostPackets;
  return [
    ...section("Services that need attention", [...graph.vertices.values()].filter(troubleOf), stateLine),
    ...(traffic.Nodes.length && graph.vertices.size && !edges.length ? [html("h2", {}, "No traffic in this period"), hint("Connections appear a second after they are made.")] : []),
    ...(traffic.Nodes.length ? [] : [hint("Waiting for the nodes' flows …")]),
    ...section("Not allowed", edges.filter((edge) => edge.verdict === "dropped" || edge.verdict === "audited"), edgeLine),
    ...section("Refused by the server", edges.filter((edge) => edge.verdict === "refused"), edgeLine),
    ...section("No answer", edges.filter((edge) => edge.verdict === "unanswered"), edgeLine),
    ...nodes,
    ...section("Failed lookups", [...graph.vertices.values()].flatMap((vertex) => vertex.lookups), lookupLine),
    ...undrawn("Earlier", graph.earlier),
    ...undrawn("Packets that no rule has decided about", graph.strays),
    ...undrawn("Marked as Pontoon's own probes", graph.probes),
    ...(lost ? [hint(`Lost for lack of room: ${several(traffic.LostRecords, "record")}, ${several(traffic.LostPackets, "packet")}.`)] : []),
    hint("Select an edge to see its flows, or two services to learn whether one reaches the other."),
  ];
}

/** @param {Edge} edge */
export function edgeDetails(edge) {
  return [
    html("h2", {}, `${edge.source.name} → ${edge.target.name}`),
    hint(`${several(edge.flows.length, "flow")}, ${REPLIES[edge.verdict] ?? edge.verdict}`),
    list(edge.flows.toSorted((a, b) => b.LastSeen - a.LastSeen), (flow) =>
      line(outcomeOf(flow), `${nameOf(flow.From)} → ${nameOf(flow.To)} · ${portOf(flow)}`, flow.Reason,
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
    ...(vertex.service ? [list([vertex], stateLine)] : []),
    ...(vertex.endpoints.length ? [hint("Select a second service to learn whether this one reaches it.")] : []),
    ...(vertex.kind === "service" ? [html("h2", {}, "Rules"), ...rules(vertex, policies)] : []),
    ...section("Incoming", edges.filter((edge) => edge.target.id === vertex.id), edgeLine),
    ...section("Outgoing", edges.filter((edge) => edge.source.id === vertex.id), edgeLine),
    ...section("Failed lookups", vertex.lookups, lookupLine),
    ...section("Containers", vertex.endpoints, (endpoint) => line("", nameOf(endpoint), endpoint.Networks.join(", "))),
  ];
}
