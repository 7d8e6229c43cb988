/** Opens and saves local files. */

/** @returns {Promise<File?>} */
export const chooseFile = () => new Promise((resolve) => {
  const input = Object.assign(document.createElement('input'), { type: 'file' });
  for (const name of ['change', 'cancel']) input.addEventListener(name, () => resolve(input.files?.[0] ?? null));
  input.click();
});

/** @param {string} name @param {string} extension */
export const fileName = (name, extension) => `${name.replace(/[^\p{L}\p{N}-]+/gu, '_').slice(0, 80) || 'value'}.${extension}`;

/** @param {string | Blob} source  A URL or the contents. @param {string} name */
export function saveFile(source, name) {
  const href = typeof source === 'string' ? source : URL.createObjectURL(source);
  Object.assign(document.createElement('a'), { href, download: name }).click();
  if (href !== source) setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
