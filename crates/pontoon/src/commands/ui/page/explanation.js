// Runs `pontoon network explain` between two services, and again whenever their rules or containers have changed.

import { html } from "./dom.js";
import { portOf } from "./graph.js";
import { hint, line, list } from "./lists.js";

/** A text that changes with all that the page knows an explanation to rest on. @param {Vertex[]} ends @param {Policies | string} policies */
function groundsOf(ends, policies) {
  const rules = typeof policies === "string" ? [] : policies.Policies.filter(({ Name }) => ends.some((end) => end.name === Name));
  return JSON.stringify([rules, ends.map((end) => end.endpoints.map(({ Container, Policy }) => [Container, Policy]).sort())]);
}

/** @param {Explanation} explanation @param {Vertex} from @param {Vertex} to */
function show({ Reached, Wrong, Steps }, from, to) {
  const verdict = Reached ? `${from.name} reaches ${to.name}.` : Wrong ? `${from.name} does not reach ${to.name}. First problem: ${Wrong}.` : "No problem was found.";
  const steps = Steps.toSorted((a, b) => Number(b.State === "wrong") - Number(a.State === "wrong"));
  return [
    html("p", {}, html("b", {}, verdict)),
    hint(`Tried at ${new Date().toLocaleTimeString()}.`),
    list(steps, (step) => line({ ok: "allowed", wrong: "dropped" }[step.State] ?? "", step.Name, step.Text, step.Advice && `What to do: ${step.Advice}`)),
  ];
}

/**
 * Begins with a port that `to` is called on. Nothing is tried before the first `update`.
 * @param {Graph} graph @param {Vertex} from @param {Vertex} to @param {(query: URLSearchParams) => Promise<Explanation>} ask
 */
export function explanation(graph, from, to, ask) {
  const incoming = [...graph.edges.values()].filter((edge) => edge.target === to).sort((a, b) => Number(b.source === from) - Number(a.source === from));
  const called = incoming.flatMap((edge) => edge.flows).find((flow) => flow.Port && flow.Protocol !== "sctp");
  const port = html("input", { value: called ? portOf(called) : "", placeholder: "Port; empty for a ping", "aria-label": "Port" });
  const form = html("form", {}, port, html("button", {}, "Explain"));
  const result = html("div", { id: "explanation", "aria-live": "polite" });
  let grounds = "";
  let lastRun = 0;
  const run = async () => {
    const own = ++lastRun;
    result.replaceChildren(hint("Trying …"));
    const [source, target] = [from.endpoints[0], to.endpoints[0]];
    const query = new URLSearchParams({ node: source.Node, from: source.Container, to: target && !target.IsTask ? target.Container : to.name, port: port.value });
    const parts = await ask(query).then((answer) => show(answer, from, to), (error) => [line("dropped", "Cannot explain", error.message)]);
    if (own === lastRun) result.replaceChildren(...parts);
  };
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    run();
  });
  return {
    parts: [html("h2", {}, `Does ${from.name} reach ${to.name}?`), form, result],
    /** @param {[Vertex, Vertex]} ends as they are now @param {Policies | string} policies */
    update(ends, policies) {
      [from, to] = ends;
      const now = groundsOf(ends, policies);
      if (now !== grounds) run();
      grounds = now;
    },
  };
}
