// The panel's part about the nodes.

import { fill, html, several, svg } from "./dom.js";
import { MOST, line, list } from "./lists.js";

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

/** @param {Path} path */
function encryptionOf({ IsEncrypted, PlainNetworks }) {
  if (IsEncrypted) return "encrypted";
  return PlainNetworks.length ? `not encrypted on ${PlainNetworks.join(", ")}` : "not encrypted";
}

/** @param {Link} link */
function pathLine({ path, tone, from, ends }) {
  const mtu = path.MTU && `MTU ${path.MTU}${path.IsNarrow ? " (reduced)" : ""}`;
  const facts = [kindOf(path), roundTrip(path), mtu, encryptionOf(path)];
  return line(tone, ends.join(" ↔ "), facts.filter(Boolean).join(" · "), path.Reason ? `${from}: ${path.Reason}` : "");
}

/** The nodes in a ring, and lists of those with trouble and of the paths. @param {{ members: Member[], links: Link[] }} nodes */
export function ringOf({ members, links }) {
  const ring = members.map(({ name }) => name);
  const height = ring.length > 2 ? 190 : 70;
  /** @param {string} name */
  const place = (name) => {
    const angle = 2 * Math.PI * (ring.indexOf(name) / ring.length - (ring.length > 2 ? 0.25 : 0.5));
    return { x: 180 + (ring.length > 1 ? 130 * Math.cos(angle) : 0), y: height / 2 + 5 + (ring.length > 2 ? 66 * Math.sin(angle) : 0) };
  };
  const lines = links.filter(({ ends }) => ends.every((end) => ring.includes(end))).slice(0, 5 * MOST).map(({ path, tone, ends }) => {
    const [a, b] = ends.map(place);
    const label = links.length <= 3 ? [svg("text", { x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 + 4 }, kindOf(path) || roundTrip(path))] : [];
    return svg("g", { class: tone }, svg("line", { x1: a.x, y1: a.y, x2: b.x, y2: b.y }), ...label);
  });
  const dots = members.map(({ name, tone }) => {
    const { x, y } = place(name);
    const label = ring.length <= 16 ? [svg("text", { x, y: y < height / 2 ? y - 14 : y + 23 }, name)] : [];
    return svg("g", { class: `node ${tone}` }, svg("title", {}, name), svg("circle", { cx: x, cy: y, r: 8 }), ...label);
  });
  return [
    html("h2", {}, several(ring.length, "node")),
    svg("svg", { id: "nodes", viewBox: `0 0 360 ${height + 10}`, role: "img", "aria-label": "Paths between the nodes" }, ...lines, ...dots),
    fill(list(members.filter(({ note }) => note), ({ name, tone, note }) => line(tone, name, note)), { id: "flagged" }),
    list(links, pathLine),
  ];
}
