// Moves and zooms the map, by mouse or by one or two fingers.

import { byId, fill } from "./dom.js";

const MARGIN = 22;
/** At this zoom, names are easy to read. */
const READABLE = 0.7;

const map = byId("map");
const camera = { x: 0, y: 0, zoom: 1 };
/** @type {Size & Pick<Layout, "boxes">} */
let world = { width: 0, height: 0, boxes: new Map() };
let isMovedByUser = false;

function show() {
  fill(byId("world"), { transform: `translate(${camera.x},${camera.y}) scale(${camera.zoom})` });
}

/** Centres the world on one axis, or else the point `focus` as far as the world's ends allow. @param {number} room @param {number} length @param {number} focus */
function offset(room, length, focus) {
  const spare = room - camera.zoom * length;
  if (spare >= 2 * MARGIN) return spare / 2;
  return Math.min(MARGIN, Math.max(spare - MARGIN, room / 2 - camera.zoom * focus));
}

/** Shows the whole map, or its top if the whole needs a zoom below `least`. @param {number} least */
function fit(least) {
  const { width, height } = map.getBoundingClientRect();
  const whole = Math.min((width - 2 * MARGIN) / world.width, (height - 2 * MARGIN) / world.height);
  camera.zoom = whole < least ? READABLE : Math.min(1.4, whole);
  const [top] = [...world.boxes.values()].sort((a, b) => a.y - b.y);
  if (!top) return;
  camera.x = offset(width, world.width, top.x + top.width / 2);
  camera.y = offset(height, world.height, top.y);
  show();
}

/** Keeps the map in sight and its names readable, until the user moves it. @param {Layout} layout */
export function follow(layout) {
  world = layout;
  if (!isMovedByUser) fit(map.clientWidth < 600 ? 0.6 : 0.42);
}

/** Forgets the user's moves. */
export function reset() {
  isMovedByUser = false;
}

export function showAll() {
  isMovedByUser = true;
  fit(0);
}

/** @param {number} right @param {number} down */
export function move(right, down) {
  isMovedByUser = true;
  camera.x += right;
  camera.y += down;
  show();
}

/** Zooms around a point of the window, by default the map's middle. @param {number} factor @param {Point} [around] */
export function zoom(factor, around) {
  const { left, top, width, height } = map.getBoundingClientRect();
  const x = around ? around.x - left : width / 2;
  const y = around ? around.y - top : height / 2;
  const by = Math.min(4, Math.max(0.02, camera.zoom * factor)) / camera.zoom;
  camera.zoom *= by;
  move((x - camera.x) * (1 - by), (y - camera.y) * (1 - by));
}

/** @param {Point} a @param {Point} b */
function distance(a, b) {
  return Math.hypot(a.x - b.x, a.y - b.y);
}

/** Calls `click` for each click that does not end a move. @param {(event: Event) => void} click */
export function listen(click) {
  /** @type {Map<number, PointerEvent>} */
  const pointers = new Map();
  let isDragged = false;
  map.addEventListener("pointerdown", (event) => {
    if (event.isPrimary) pointers.clear();
    pointers.set(event.pointerId, event);
    isDragged = pointers.size > 1;
  });
  addEventListener("pointerup", (event) => pointers.delete(event.pointerId));
  addEventListener("pointermove", (event) => {
    const former = pointers.get(event.pointerId);
    if (!former || !event.buttons) return;
    isDragged ||= distance(former, event) > 5;
    if (!isDragged) return;
    const other = [...pointers.values()].find((pointer) => pointer !== former);
    pointers.set(event.pointerId, event);
    move((event.x - former.x) / pointers.size, (event.y - former.y) / pointers.size);
    if (other) {
      const middle = { x: (event.x + other.x) / 2, y: (event.y + other.y) / 2 };
      zoom(distance(event, other) / Math.max(1, distance(former, other)), middle);
    }
  });
  map.addEventListener("click", (event) => isDragged || click(event));
  map.addEventListener("wheel", (event) => {
    event.preventDefault();
    zoom(Math.exp(-event.deltaY / 500), event);
  });
}
