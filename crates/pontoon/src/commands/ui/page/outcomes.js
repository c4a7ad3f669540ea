// Says what became of a flow, and whether that still holds.

/** A problem that has not recurred for this many seconds is history. */
const CURRENT = 60;
/** Outcomes within this many seconds of each other hold side by side: replicas differ, and nodes report at other moments. */
const MARGIN = 4;

/** The policy's verdict, or else the server's latest reply if that is no answer. @param {Flow} flow */
export function outcomeOf({ Verdict, Reply }) {
  if (Verdict !== "allowed") return Verdict;
  return { refused: "refused", "no answer": "unanswered" }[Reply] ?? "allowed";
}

/** @param {Party} party */
function nameOf({ Service, Container, Domain, Address }) {
  return Service || Container || Domain || Address;
}

/** Flows with the same text are attempts at one thing. @param {Flow} flow */
function attemptOf({ Network, From, To, Protocol, Port }) {
  return `${Network} ${nameOf(From)} ${nameOf(To)} ${Protocol} ${Port}`;
}

/**
 * Returns the flows that are history: old problems, and those after which the same attempt has ended otherwise.
 * @param {Flow[]} flows
 */
export function outdated(flows) {
  /** @type {Set<Flow>} */
  const all = new Set();
  for (const alike of Map.groupBy(flows, attemptOf).values()) {
    const latest = alike.reduce((a, b) => (b.IdleSeconds < a.IdleSeconds ? b : a));
    for (const flow of alike) {
      // A success says nothing about drops that no rule has caused, such as those of a full table.
      const isComparable = !flow.Reason || flow.Reason.startsWith("no rule");
      const isReplaced = isComparable && outcomeOf(flow) !== outcomeOf(latest) && flow.IdleSeconds > latest.IdleSeconds + MARGIN;
      if (isReplaced || (outcomeOf(flow) !== "allowed" && flow.IdleSeconds > CURRENT)) all.add(flow);
    }
  }
  return all;
}
