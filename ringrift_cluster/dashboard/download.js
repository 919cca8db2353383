// Buttons that download files. A plain link would not work, because the request needs the Authorization header.

import { h } from "./dom.js";
import { read, readFile } from "./api.js";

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

/** Render a button that saves a file. `readSuffix` returns text to append to the file name. */
export function downloadButton(path, fileName, label, readSuffix = () => "") {
  async function start({ currentTarget: button }) {
    button.disabled = true;
    try {
      const url = URL.createObjectURL(await fetchFile(path));
      h("a", { href: url, download: fileName + await readSuffix() }).click();
      setTimeout(() => URL.revokeObjectURL(url), 60_000);
    } catch (error) {
      alert(`The download of ${fileName} failed: ${error.message}`);
    }
    button.disabled = false;
  }
  return h("button", { onclick: start, title: `Download ${fileName}` }, label);
}

/** Return the extension that identifies a file's format, including that of a wrapper, as in ".bin.gz". */
export const formatSuffix = (name) => /(\.[a-z][^./]*)?\.(gz|bz2|xz|zst|tar)$|\.[^./]+$/i.exec(name)?.[0] ?? "";

export const artifactButton = (digest, fileName, label, readSuffix) => downloadButton(`artifacts/${digest}?bring=true`, fileName, label, readSuffix);
export const modelButton = (digest, label, fileName = digest.slice(0, 12)) => artifactButton(digest, fileName, label, async () => formatSuffix((await read(`artifacts/${digest}/info`)).artifact.name));
