// The daemon's answers (`engine_types::traffic` and `engine_types::pontoon`), and what the page makes of them.

declare const d3: typeof import("d3-force") & typeof import("d3-polygon");

interface Party { Service: string; Stack: string; Container: string; Node: string; Address: string; IsOutside: boolean }
interface Endpoint extends Party { IsTask: boolean; Networks: string[]; Policy: string }
interface Flow {
  Network: string; From: Party; To: Party; Protocol: string; Port: number; Verdict: string; Reason: string;
  Connections: number; SentBytes: number; ReceivedBytes: number; LastSeen: number;
}
interface Path { Address: string; RoundTripMicroseconds: number | null; MTU: number; IsNarrow: boolean; IsEncrypted: boolean }
interface Host { Name: string; Address: string; Paths: Path[] }
interface Traffic { Nodes: Host[]; Endpoints: Endpoint[]; Flows: Flow[]; Silent: string[]; LostRecords: number; LostPackets: number }
interface Explanation { Reached: boolean; Wrong: string | null; Steps: { Name: string; State: string; Text: string; Advice: string }[] }

/** A service, a container without one, or all addresses outside. */
interface Vertex { id: string; name: string; networks: Set<string>; endpoints: Endpoint[]; lookups: Flow[]; x: number; y: number }
/** The flows from one vertex to another that have the same verdict. */
interface Edge { id: string; source: Vertex; target: Vertex; verdict: string; flows: Flow[]; bytes: number }
interface Graph { vertices: Map<string, Vertex>; edges: Map<string, Edge>; networks: Map<string, Vertex[]> }
/** The ids of an edge, of one vertex, or of two to be explained. */
interface Chosen { edge?: string; from?: string; to?: string }
