// A button that downloads a model file, regardless of which node stores it.

import { h } from "./dom.js";
import { readFile } from "./api.js";

const RETRY_DELAY_MS = 1_500;
const MAX_ATTEMPTS = 40;

/** Download a model file. If this node has no copy, retry while it fetches one from another node. */
async function fetchModelFile(digest) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await readFile(`artifacts/${digest}?bring=true`);
    } catch (error) {
      if (error.status !== 503 || attempt === MAX_ATTEMPTS) throw error;
      await new Promise((resolve) => { setTimeout(resolve, RETRY_DELAY_MS); });
    }
  }
}

export function downloadButton(digest, label) {
  async function start({ currentTarget: button }) {
    button.disabled = true;
    try {
      const url = URL.createObjectURL(await fetchModelFile(digest));
      h("a", { href: url, download: `${digest.slice(0, 12)}.pt` }).click();
      setTimeout(() => URL.revokeObjectURL(url), 60_000);
    } catch (error) {
      alert(error.message);
    }
    button.disabled = false;
  }
  return h("button", { onclick: start, title: `Download model ${digest.slice(0, 12)}` }, label);
}
