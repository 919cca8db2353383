// Buttons that download files. A plain link would not work, because the request needs the Authorization header.

import { h } from "./dom.js";
import { read, readFile } from "./api.js";
import { selectDirectory } from "./tar.js";
import { shortenDigests } from "./text.js";

const RETRY_DELAY_MS = 1_500;
const MAX_ATTEMPTS = 40;
/** The paths that are being downloaded. The button cannot hold that state, because a redraw would reset it. */
const runningPaths = new Set();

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

/** Render a button that saves a file. `readSuffix` returns the extension that the file name must end with, and `selectPart` the part to save. */
export function downloadButton(path, fileName, label, readSuffix = () => "", selectPart = (file) => file) {
  async function start({ detail: clickCount }) {
    if (clickCount > 1 || runningPaths.has(path)) return;
    runningPaths.add(path);
    dispatchEvent(new Event("draw"));
    try {
      const [file, suffix] = await Promise.all([fetchFile(path).then(selectPart), readSuffix()]);
      const url = URL.createObjectURL(file);
      h("a", { href: url, download: fileName.endsWith(suffix) ? fileName : fileName + suffix }).click();
      setTimeout(() => URL.revokeObjectURL(url), 60_000);
    } catch (error) {
      alert(`The download of ${fileName} failed: ${error.message}.`);
    }
    runningPaths.delete(path);
    dispatchEvent(new Event("draw"));
  }
  return h("button", { onclick: start, title: `Download ${fileName}`, "aria-disabled": runningPaths.has(path) && "true" }, label);
}

/** Return the extension that identifies a file's format, including that of a wrapper, as in ".bin.gz". */
export const formatSuffix = (name) => /(\.[a-z][^./]*)?\.(gz|bz2|xz|zst|tar)$|\.[^./]+$/i.exec(name)?.[0] ?? "";

/** Render a button that saves an artifact. A name such as "model" gets the extension of the file that the job wrote. */
export const artifactButton = (digest, fileName, label) =>
  downloadButton(`artifacts/${digest}?bring=true`, shortenDigests(fileName), label, async () => formatSuffix((await read(`artifacts/${digest}/info`)).artifact.name));

/** Render a button that saves the results of a command. The stored archive can have the directories of other lines too. */
export const resultsButton = (digest, work, label) =>
  downloadButton(`artifacts/${digest}?bring=true`, work.split("/").at(-1), label, () => ".tar", (archive) => selectDirectory(archive, work.replaceAll("/", "%2F")));
