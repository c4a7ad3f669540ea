// node --test live_map_tables.js: what the live map makes of a swarm's state and its flows. It needs no browser.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { pictureOf, troubleOf } = require("../../src/commands/ui/page/graph.js");
const { membersOf } = require("../../src/commands/ui/page/members.js");

const NOBODY = { Service: "", Stack: "", Container: "", Node: "", Address: "", Domain: "", IsOutside: false };
const task = (Service, Node = "h1") => ({ ...NOBODY, Service, Container: `${Service}.1.x`, Node });
const container = (Container, Node = "h1") => ({ ...NOBODY, Container, Node });
const endpoint = (party) => ({ ...party, IsTask: Boolean(party.Service), Networks: ["net"], Policy: "" });
const service = (Name, more) => ({ Name, Stack: "", Networks: ["net"], Addresses: [], Created: 0, Running: 1, Wanted: 1, IsJob: false, Conditions: [], ...more });
const flow = (more) => ({
  Network: "net", From: task("web"), To: task("db"), Protocol: "tcp", Port: 80, Verdict: "allowed", Reason: "", Reply: "answered", IsProbe: false,
  Connections: 1, SentBytes: 1, ReceivedBytes: 1, IdleSeconds: 0, ...more,
});
const dropped = (more) => flow({ Verdict: "dropped", Reply: "no answer", ...more });
const SWARM = { Nodes: [], Services: [service("web"), service("db"), service("idle", { Running: 0, Addresses: ["10.0.1.9"], Created: 970 })] };
const traffic = (more) => ({
  Time: 1000, Nodes: [{ Name: "h1", Address: "10.0.0.1", Paths: [] }], Endpoints: [task("web"), task("db")].map(endpoint), Flows: [], Silent: [], ...more,
});
const verdicts = (edges) => [...edges].map((edge) => edge.verdict).join(" ");

for (const [name, Flows, drawn, earlier = ""] of [
  ["a drop is drawn", [dropped({ IdleSeconds: 59 })], "dropped"],
  ["an old drop is history", [dropped({ IdleSeconds: 61 })], "", "dropped"],
  ["an old connection stays", [flow({ IdleSeconds: 600 })], "allowed"],
  ["a new rule makes the drop history", [dropped({ IdleSeconds: 5 }), flow()], "allowed", "dropped"],
  ["a removed rule makes the connection history", [flow({ IdleSeconds: 5 }), dropped()], "dropped", "allowed"],
  ["another port changes nothing", [dropped({ IdleSeconds: 9 }), flow({ Port: 81 })], "allowed dropped"],
  ["open connections hide no full table", [dropped({ IdleSeconds: 30, Reason: "the connection table is full" }), flow()], "allowed dropped"],
  ["nor does another network", [dropped({ IdleSeconds: 9 }), flow({ Network: "other" })], "allowed dropped"],
  ["silence is not allowed", [flow({ Reply: "no answer" })], "unanswered"],
  ["datagrams need no answer", [flow({ Reply: "unknown" })], "allowed"],
  ["one replica refuses", [flow({ Reply: "refused", IdleSeconds: 3 }), flow()], "allowed refused"],
  ["a server has started", [flow({ Reply: "refused", IdleSeconds: 9 }), flow()], "allowed", "refused"],
  ["a stray blames no policy, and outdates nothing", [flow({ Verdict: "stray" }), flow({ IdleSeconds: 9 })], "allowed"],
  ["a probe is no traffic", [dropped({ IsProbe: true }), flow({ IdleSeconds: 9 })], "allowed"],
  ["a removed service is history", [flow({ To: task("old", "h2") })], "", "allowed"],
  ["an ended container is history", [flow({ From: container("once") })], "", "allowed"],
  ["so is an address that nobody has", [flow({ To: NOBODY, ReceivedBytes: 0 })], "", "allowed"],
  ["the problem of an ended client is drawn", [dropped({ From: container("once") })], "dropped"],
  ["a service without tasks takes no connection", [flow({ To: task("idle") })], "", "allowed"],
  ["a new service inherits no problem", [dropped({ To: task("idle"), IdleSeconds: 40 })], "", "dropped"],
  ["a container of a silent node may still run", [flow({ From: container("far", "h2") })], "allowed"],
]) {
  test(name, () => {
    const picture = pictureOf(SWARM, traffic({ Flows }), {});
    assert.deepEqual([verdicts(picture.edges.values()), verdicts(picture.earlier)], [drawn, earlier]);
  });
}

test("a service without tasks is known by its address", () => {
  const Flows = [flow({ To: { ...NOBODY, Address: "10.0.1.9" }, Reply: "no answer" })];
  assert.deepEqual([...pictureOf(SWARM, traffic({ Flows }), {}).edges.keys()], ["service web*service idle*unanswered"]);
});

const only = (more) => ({ Nodes: [], Services: [service("new", more)] });
for (const [name, swarm, expected] of [
  ["a service without tasks is drawn, and the tasks of removed ones are not", only({ Running: 0 }), "new: lacks replicas"],
  ["a condition comes first", only({ Running: 0, Conditions: [{ Kind: "failing" }] }), "new: failing"],
  ["a job need not run", only({ Running: 0, IsJob: true }), "new: "],
  ["nor need a service that has finished", only({ Running: 0, Conditions: [{ Kind: "finished" }] }), "new: "],
  ["without a manager, containers are drawn", null, "db: , web: "],
]) {
  test(name, () => {
    const { vertices } = pictureOf(swarm, traffic(), {});
    assert.equal([...vertices.values()].map((vertex) => `${vertex.name}: ${troubleOf(vertex)}`).join(", "), expected);
  });
}

const node = (number, more) => ({ Name: `h${number}`, Address: `10.0.0.${number}`, State: "ready", Availability: "active", Problem: "", ...more });
const withSecond = (more) => ({ Nodes: [node(1), node(2, more)], Services: [] });
for (const [name, swarm, Silent, expected, paths] of [
  ["a node is down before the traffic says so", withSecond({ State: "down" }), [], "h1 | h2 down", 0],
  ["a node that is down is listed once", withSecond({ State: "down" }), ["h2"], "h1 | h2 down", 0],
  ["a node of Docker's has paths", withSecond({ Problem: "node h2 runs Docker" }), ["h2"], "h1 | h2 no flows: node h2 runs Docker", 1],
  ["a silent host of a mesh is listed once", null, ["h2"], "h1 | h2 no flows: it does not answer", 1],
  ["a worker knows only addresses", null, [], "10.0.0.2 | h1", 1],
]) {
  test(name, () => {
    const Nodes = [{ Name: "h1", Address: "10.0.0.1", Paths: [{ Address: "10.0.0.2", RoundTripMicroseconds: 1 }] }];
    const { members, links } = membersOf(swarm, traffic({ Nodes, Silent }));
    assert.deepEqual([members.map(({ name, note }) => `${name} ${note}`.trim()).join(" | "), links.length], [expected, paths]);
  });
}
