// Decides which nodes are shown, and which paths between them.

/** The kinds of a tunnel's paths, with the most notable last. */
const KINDS = ["idle", "lan", "direct", "relayed", "tcp", "unreachable"];

/** @param {Path} path */
function toneOfPath(path) {
  if (path.Kind === "unreachable") return "dropped";
  if (path.Kind) return path.Kind === "relayed" || path.Kind === "tcp" ? "audited" : "allowed";
  return path.RoundTripMicroseconds === null || path.IsNarrow ? "audited" : "allowed";
}

/** @param {Overview["Nodes"][number]} node @param {Traffic} traffic @returns {Member} */
function member({ Name: name, State, Availability, Problem }, { Silent }) {
  if (State !== "ready") return { name, tone: State === "down" ? "failed" : "waiting", note: State };
  const notes = [Availability === "active" ? "" : Availability, Silent.includes(name) ? `no flows: ${Problem || "it does not answer"}` : ""];
  const note = notes.filter(Boolean).join(" · ");
  return { name, tone: note ? "waiting" : "", note };
}

/** @param {Overview | null} swarm @param {Traffic} traffic @returns {{ members: Member[], links: Link[] }} */
export function membersOf(swarm, traffic) {
  const { Nodes, Silent, Anywhere = [] } = traffic;
  const down = swarm?.Nodes.filter((node) => node.State === "down") ?? [];
  // The last entry of an address counts.
  const names = new Map([...down, ...swarm?.Nodes.filter((node) => node.State !== "down") ?? [], ...Nodes].map((node) => [node.Address, node.Name]));
  const tunnels = new Map(Anywhere.map((node) => [node.Address, node.Paths]));
  const all = Nodes.flatMap((node) => node.Paths.map((measured) => {
    const path = { ...tunnels.get(node.Address)?.find(({ Address }) => Address === measured.Address), ...measured };
    return { path, tone: toneOfPath(path), from: node.Name, ends: [node.Name, names.get(path.Address) ?? path.Name ?? path.Address].sort() };
  }));
  // A worker knows the others only by their paths. An address may also be that of a silent node.
  const others = Silent.length ? [] : all.flatMap(({ ends }) => ends);
  const members = swarm?.Nodes.map((node) => member(node, traffic)) ?? [
    ...[...new Set([...Nodes.map((node) => node.Name), ...others])].map((name) => ({ name, tone: "", note: "" })),
    ...Silent.map((name) => ({ name, tone: "waiting", note: "no flows: it does not answer" })),
  ];
  // Of a path's two directions, the worse one counts. The worst paths come first.
  all.sort((a, b) => a.tone.localeCompare(b.tone) || KINDS.indexOf(a.path.Kind ?? "") - KINDS.indexOf(b.path.Kind ?? ""));
  const links = [...new Map(all.map((link) => [link.ends.join(), link])).values()].filter(({ ends }) => !down.some(({ Name }) => ends.includes(Name)));
  links.sort((a, b) => b.tone.localeCompare(a.tone) || a.ends.join().localeCompare(b.ends.join()));
  return { members: members.toSorted((a, b) => a.name.localeCompare(b.name)), links };
}
