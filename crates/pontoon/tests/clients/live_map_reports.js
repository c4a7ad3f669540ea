// Makes reports for the live map, and finds what cannot be read on it.

const NAMES = ["caddy", "grafana", "prometheus", "alertmanager", "db", "node-exporter", "dockerd-exporter", "redis", "worker", "visualizer"];
const MARKUP = "<img src=x onerror=alert(1)>";

/**
 * Makes a report with stacks of ten services, each on a network of its own. The first two stacks
 * call each other, and `extra` more calls go between any services.
 * @param {number} services
 */
function report(services, extra = 0) {
  const nobody = { Service: "", Stack: "", Container: "", Node: "", Address: "", IsOutside: false };
  const parties = [...Array(services).keys()].map((n) => {
    const Stack = `stack${Math.floor(n / 10)}`;
    const Service = n === 299 ? MARKUP : `${Stack}_${NAMES[n % 10]}`;
    return { ...nobody, Service, Stack, Container: `${Service}.1.x`, Node: `h${n % 12}` };
  });
  const outside = (Domain = "") => ({ ...nobody, Address: "192.0.2.1", Domain, IsOutside: true });
  /** @param {typeof nobody} From @param {typeof nobody} To @param {number} Port */
  const flow = (From, To, Port, Verdict = "allowed", Refused = 0) => ({
    Network: `${To.Stack || From.Stack}_default`, From, To, Protocol: "tcp", Port, Verdict, Reason: Verdict === "allowed" ? "" : MARKUP,
    Connections: 1, Answered: 1 - Refused, Refused, SentBytes: 10 ** (2 + (Port % 7)), ReceivedBytes: 0, LastSeen: 0,
    IdleSeconds: 0, Reply: Refused ? "refused" : "answered",
  });
  const Flows = parties.map((party, n) => {
    const own = n % 10;
    return flow(own ? parties[n - own + Math.floor((own - 1) / 3)] : outside(), party, 8000 + own);
  });
  if (services > 12) {
    Flows.push(
      flow(parties[0], parties[4], 5432, "dropped"), flow(parties[0], parties[1], 22, "audited"), flow(parties[0], parties[1], 81, "allowed", 1),
      flow(parties[3], parties[3], 9094), flow(parties[3], outside("hooks.example.com"), 443),
      flow(parties[2], parties[11], 9100), flow(parties[11], parties[2], 9090),
      { ...flow(parties[3], { ...outside(), Address: "leak.example.net" }, 0, "audited"), Network: "", Protocol: "lookup" },
    );
  }
  let seed = services + extra;
  const random = (/** @type {number} */ below) => (seed = (seed * 48271) % 2147483647) % below;
  for (let n = 0; n < extra; n++) {
    Flows.push(flow(parties[random(services)], parties[random(services)], 1 + random(9999), ["dropped", "audited"][random(6)]));
  }
  return {
    Time: 1000, Nodes: [{ Name: "h1", Address: "", Paths: [] }],
    Endpoints: parties.map((party, n) => ({ ...party, IsTask: true, Networks: [`${party.Stack}_default`], Policy: n % 3 ? "" : "enforce" })),
    Flows, Silent: [], LostRecords: 0, LostPackets: 0,
  };
}

/** Runs in the page. Lists labels that cover each other, and edges that cross a box. @returns {string[]} */
function collisions() {
  const boxesOf = (/** @type {string} */ selector) => [...document.querySelectorAll(selector)]
    .map((element) => ({ id: element.parentElement?.dataset.id, box: element.getBoundingClientRect() }))
    .filter(({ box }) => box.width);
  /** @param {DOMRect} a @param {DOMRect} b */
  const overlap = (a, b) => a.left < b.right - 1 && b.left < a.right - 1 && a.top < b.bottom - 1 && b.top < a.bottom - 1;
  const labels = boxesOf("#map text");
  const found = labels.flatMap((a, i) => labels.slice(0, i).filter((b) => overlap(a.box, b.box)).map((b) => `${a.id} covers ${b.id}`));
  const boxes = boxesOf(".vertex rect");
  for (const path of /** @type {NodeListOf<SVGPathElement>} */ (document.querySelectorAll(".edge .line"))) {
    const matrix = path.getScreenCTM() ?? undefined;
    for (let at = path.getTotalLength(); at > 5; at -= 15) {
      const { x, y } = path.getPointAtLength(at).matrixTransform(matrix);
      const point = new DOMRect(x, y);
      const crossed = boxes.find(({ box }) => overlap(box, point));
      if (crossed) found.push(`${path.parentElement?.dataset.id} crosses ${crossed.id}`);
    }
  }
  return found;
}

module.exports = { MARKUP, collisions, report };
