// The daemon's answers (`overview`, `traffic`, `policies` and `pontoon` in `engine_types`), and what the page
// makes of them.

declare const dagre: typeof import("@dagrejs/dagre");

interface Party { Service: string; Stack: string; Container: string; Node: string; Address: string; Domain: string; IsOutside: boolean }
interface Endpoint extends Party { IsTask: boolean; Networks: string[]; Policy: string }
interface Flow {
  Network: string; From: Party; To: Party; Protocol: string; Port: number; Verdict: string; Reason: string; IsProbe: boolean;
  Connections: number; Answered: number; Refused: number; SentBytes: number; ReceivedBytes: number; FirstSeen: number; LastSeen: number;
  IdleSeconds: number; Reply: string;
}
interface TunnelPath { Name: string; Address: string; Kind: string; Relay: string; Reason: string }
interface Path extends Partial<TunnelPath> { Address: string; RoundTripMicroseconds: number | null; MTU: number; IsNarrow: boolean; IsEncrypted: boolean; PlainNetworks: string[] }
interface Host { Name: string; Address: string; Paths: Path[] }
interface Traffic {
  Time: number; Nodes: Host[]; Endpoints: Endpoint[]; Flows: Flow[]; Silent: string[]; LostRecords: number; LostPackets: number;
  /** Only while `pontoon swarm anywhere` is on. */
  Anywhere?: { Address: string; Paths: TunnelPath[] }[];
}
interface Service {
  Name: string; Stack: string; Networks: string[]; Addresses: string[]; Created: number;
  Running: number; Wanted: number; IsJob: boolean; Conditions: { Kind: string; Text: string }[];
}
interface Overview { Nodes: { Name: string; Address: string; State: string; Availability: string; Problem: string }[]; Services: Service[] }
interface Explanation { Reached: boolean; Wrong: string | null; Steps: { Name: string; State: string; Text: string; Advice: string }[] }
interface Rule { Text: string; Origin: string; Unmatched: string[] }
interface Policies { Policies: { Name: string; Network: string; Mode: string; From: Rule[] | null; To: Rule[] | null; Warnings: string[] }[] }

interface Vertex {
  /** A container without a service counts as a service. A folded vertex stands for its `members`. */
  kind: "service" | "outside" | "folded";
  id: string;
  name: string;
  /** The name without its stack. */
  label: string;
  /** `stack NAME`, or `network NAME` for a service of no stack. */
  group: string;
  networks: Set<string>;
  /** Only a manager knows it, and only of the swarm's services. */
  service: Service | null;
  endpoints: Endpoint[];
  lookups: Flow[];
  members: Vertex[];
  /** Whether the search has found the vertex itself, and not only one of its peers. */
  isMatch: boolean;
}
/** The flows from one vertex to another that have the same verdict. */
interface Edge { id: string; source: Vertex; target: Vertex; verdict: string; flows: Flow[]; bytes: number }
interface Graph { vertices: Map<string, Vertex>; edges: Map<string, Edge> }
/** What holds now, and the flows that are listed but not drawn. */
interface Picture extends Graph { earlier: Edge[]; strays: Edge[]; probes: Edge[] }
/** `note` says why a node is not in order. */
interface Member { name: string; tone: string; note: string }
/** A path between two nodes, as `from` has measured it. */
interface Link { path: Path; tone: string; from: string; ends: string[] }
interface View {
  search?: string; stack?: string; network?: string; port?: string; verdict?: string; period?: string;
  /** The selection: the ids of an edge, of one vertex, or of two to be explained. */
  edge?: string; from?: string; to?: string;
}

interface Point { x: number; y: number }
interface Size { width: number; height: number }
/** `x` and `y` are the top left corner. */
interface Box extends Point, Size {}
interface Route { points: Point[]; label: Point }
/** A connected part of the graph, with the widths of its boxes and of its edges' labels. */
interface Part {
  vertices: { id: string; frame: string; width: number }[];
  edges: { id: string; source: string; target: string; width: number }[];
}
/** The places of groups, vertices and edges, by their ids. */
interface Layout extends Size { frames: Map<string, Box>; boxes: Map<string, Box>; routes: Map<string, Route> }
