// The building blocks of the panel.

import { html } from "./dom.js";

/** The most lines of a list. */
export const MOST = 100;

/** @template T @param {T[]} items @param {(item: T) => HTMLElement} line */
export function list(items, line) {
  const more = items.length > MOST ? [html("li", { class: "hint" }, `and ${items.length - MOST} more`)] : [];
  return html("ul", {}, ...items.slice(0, MOST).map(line), ...more);
}

/** @param {string} tone @param {string} title @param {string[]} details */
export function line(tone, title, ...details) {
  return html("li", { class: tone }, title, ...details.filter(Boolean).map((text) => html("small", {}, text)));
}

/** @param {string} text */
export function hint(text) {
  return html("p", { class: "hint" }, text);
}

/** @template T @param {string} title @param {T[]} items @param {(item: T) => HTMLElement} line */
export function section(title, items, line) {
  return items.length ? [html("h2", {}, title), list(items, line)] : [];
}
