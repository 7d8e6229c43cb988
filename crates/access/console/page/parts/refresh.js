/** Schedules a render, coalescing changes into one animation frame. */

let asked = false;
/** @type {() => void} */
let draw = () => {};

/** @param {() => void} call */
export function drawnBy(call) {
  draw = call;
}

export function refresh() {
  if (asked) return;
  asked = true;
  requestAnimationFrame(() => {
    asked = false;
    draw();
  });
}
