// Buttons that download files. A plain link would not work, because the request needs the Authorization header.

import { h } from "./dom.js";
import { readFile } from "./api.js";

const RETRY_DELAY_MS = 1_500;
const MAX_ATTEMPTS = 40;

/** Download a file. If this node has no copy of an artifact, retry while the node fetches one from another node. */
async function fetchFile(path) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await readFile(path);
    } catch (error) {
      if (error.status !== 503 || !path.startsWith("artifacts/") || attempt === MAX_ATTEMPTS) throw error;
      await new Promise((resolve) => { setTimeout(resolve, RETRY_DELAY_MS); });
    }
  }
}

export function downloadButton(path, fileName, label) {
  async function start({ currentTarget: button }) {
    button.disabled = true;
    try {
      const url = URL.createObjectURL(await fetchFile(path));
      h("a", { href: url, download: fileName }).click();
      setTimeout(() => URL.revokeObjectURL(url), 60_000);
    } catch (error) {
      alert(`The download of ${fileName} failed: ${error.message}`);
    }
    button.disabled = false;
  }
  return h("button", { onclick: start, title: `Download ${fileName}` }, label);
}

export const artifactButton = (digest, fileName, label) => downloadButton(`artifacts/${digest}?bring=true`, fileName, label);
export const modelButton = (digest, label) => artifactButton(digest, `${digest.slice(0, 12)}.pt`, label);
