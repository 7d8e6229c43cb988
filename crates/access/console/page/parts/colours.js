/** Palette for shards, nodes and commands in charts and the slot map: distinct hues with equal chroma. */

const HUES = [195, 62, 300, 145, 22, 255, 105, 345];

/** @param {number} index */
export function colourOf(index) {
  if (index < 0) return 'oklch(0.6 0 0)';
  const hue = HUES[index] ?? Math.round(index * 137.508) % 360;
  // After the first eight, vary the lightness too.
  const light = 0.62 - (Math.floor(index / HUES.length) % 3) * 0.08;
  return `oklch(${light} 0.125 ${hue})`;
}

/** @type {HTMLElement | undefined} */
let probe;

/**
 * Resolves a colour variable of base.css for use on a canvas.
 *
 * @param {string} name
 */
export function colourNow(name) {
  if (!probe) {
    probe = document.createElement('i');
    probe.hidden = true;
    document.body.append(probe);
  }
  probe.style.color = `var(--${name})`;
  return getComputedStyle(probe).color;
}

/**
 * Registers a callback for theme changes, from the system setting or the theme button.
 *
 * @param {() => void} call
 */
export function onThemeChange(call) {
  const media = matchMedia('(prefers-color-scheme: dark)');
  const observer = new MutationObserver(call);
  media.addEventListener('change', call);
  observer.observe(document.documentElement, { attributeFilter: ['data-theme'] });
  return () => {
    media.removeEventListener('change', call);
    observer.disconnect();
  };
}
