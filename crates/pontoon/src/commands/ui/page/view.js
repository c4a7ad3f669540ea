// Keeps the filters and the selection in the address, so that links, reloads and Back work.

import { byId } from "./dom.js";
import { byName } from "./graph.js";

const FIELDS = /** @type {const} */ (["search", "stack", "network", "port", "verdict", "period"]);

/** @param {string} name */
function field(name) {
  return /** @type {HTMLInputElement | HTMLSelectElement} */ (byId(name));
}

/** @returns {View} */
export function read() {
  return Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
}

/** Changes the view and ends the former selection. Typing adds no steps to the history. @param {View} changes */
export function change(changes, isTyped = false) {
  const view = { ...read(), edge: "", from: "", to: "", ...changes };
  const query = String(new URLSearchParams(Object.entries(view).filter(([, value]) => value)));
  if (query === location.hash.slice(1)) return;
  history[isTyped ? "replaceState" : "pushState"](null, "", `#${query}`);
  dispatchEvent(new Event("popstate"));
}

/** Returns a text that changes with the filters, and not with the selection. @param {View} view */
export function filtersOf(view) {
  return JSON.stringify(FIELDS.map((name) => view[name]));
}

/** Leaves a picker alone if its options are the same, because it may be open. @param {string} id @param {string[]} names */
function offer(id, names) {
  const picker = /** @type {HTMLSelectElement} */ (byId(id));
  const [all, ...options] = picker.options;
  const wanted = [...new Set(names)].filter(Boolean).sort(byName);
  if (options.map((option) => option.value).join() === wanted.join()) return;
  picker.replaceChildren(all, ...wanted.map((name) => new Option(name, name)));
}

/** Sets the fields of the header. @param {View} view @param {{ Stack: string, Networks: string[] }[]} parts the services and containers */
export function show(view, parts) {
  offer("stack", [view.stack ?? "", ...parts.map((part) => part.Stack)]);
  offer("network", [view.network ?? "", ...parts.flatMap((part) => part.Networks)]);
  for (const name of FIELDS) {
    const value = view[name] ?? "";
    if (field(name).value.trim() !== value) field(name).value = value;
  }
}

/** Calls `changed` after each change of the view. @param {() => void} changed */
export function listen(changed) {
  addEventListener("popstate", changed);
  for (const name of FIELDS) {
    field(name).addEventListener("input", () => change({ [name]: field(name).value.trim() }, field(name).matches("input")));
  }
}
