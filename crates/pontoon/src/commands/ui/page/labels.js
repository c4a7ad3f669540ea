// The texts on the map, and the room that they need.

import { several } from "./dom.js";
import { portsOf } from "./graph.js";

/** Font sizes, in the map's units. */
export const NAME = 15;
export const SMALL = 12;

const canvas = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/** @param {string} text @param {number} size */
export function widthOf(text, size) {
  canvas.font = `600 ${size}px system-ui, sans-serif`;
  return Math.ceil(canvas.measureText(text).width);
}

/** Cuts out the middle, because long names often differ only at one end. @param {string} text @param {number} width */
export function shorten(text, width = 270) {
  let short = text;
  for (let half = Math.min(40, text.length >> 1); half && widthOf(short, NAME) > width; half--) {
    short = `${text.slice(0, half)}…${text.slice(-half)}`;
  }
  return short;
}

/** The number beside a name. @param {Vertex} vertex */
export function countOf({ members, service, endpoints }) {
  if (service) return service.IsJob ? "job" : `${service.Running}/${service.Wanted}`;
  if (members.length) return several(members.length, "service");
  return endpoints.length > 1 ? `${endpoints.length}×` : "";
}

/** The class that colours a service's trouble. @param {string} trouble */
export function toneOf(trouble) {
  if (!trouble) return "";
  return trouble.startsWith("fail") ? "failed" : "waiting";
}

/** @param {Edge} edge */
export function labelOf(edge) {
  if (edge.verdict === "unanswered") return `${portsOf(edge)}: no answer`;
  return (edge.verdict === "dropped" ? "✕ " : "") + portsOf(edge);
}
