// Client for this node's REST API. The token is stored only for this tab, and is sent only in the Authorization header.

const TOKEN_STORAGE_KEY = "ringrift-token";

/** An error response or, if `status` is 0, a missing response. */
class ApiError extends Error {
  constructor(status, code, detail) {
    super(detail);
    this.status = status;
    this.code = code;
  }
}

/** Return whether the node refused a request, so that repeating it would not help. */
export const isRejection = ({ status }) => status >= 400 && status < 500 && status !== 429;

export const token = {
  get: () => sessionStorage.getItem(TOKEN_STORAGE_KEY) ?? "",
  set: (value) => (value ? sessionStorage.setItem(TOKEN_STORAGE_KEY, value) : sessionStorage.removeItem(TOKEN_STORAGE_KEY)),
};

/** Send a request, and return the result of `readBody`. The time limit also applies to the body. */
async function request(path, readBody, options = {}) {
  const headers = { accept: "application/json", ...options.headers };
  if (token.get()) headers.authorization = `Bearer ${token.get()}`;
  const signal = options.signal ?? AbortSignal.timeout(15_000);
  const failWithoutResponse = () => {
    throw new ApiError(0, signal.aborted ? "timeout" : "disconnected", `the node at ${location.host} did not respond`);
  };
  const response = await fetch(path, { ...options, headers, cache: "no-store", signal }).catch(failWithoutResponse);
  if (response.ok) return readBody(response).catch((error) => (signal.aborted ? failWithoutResponse() : Promise.reject(error)));
  const problem = await response.json().catch(() => ({}));
  throw new ApiError(response.status, problem.code ?? "", problem.detail ?? `the node or a proxy responded with HTTP status ${response.status}`);
}

export const read = (path) => request(path, (response) => response.json());
export const readText = (path, headers = { accept: "text/plain" }) => request(path, (response) => response.text(), { headers });
/** Download a file as a blob. The timeout is one hour because files can be large. */
export const readFile = (path) => request(path, (response) => response.blob(), { signal: AbortSignal.timeout(3_600_000) });
export const readLines = async (path, headers = {}) => {
  const text = await readText(path, { accept: "application/x-ndjson", ...headers });
  return text.split("\n").filter(Boolean).map((line) => JSON.parse(line));
};

let lastWriteIndex = 0;

function readWriteResponse(response) {
  lastWriteIndex = Number(response.headers.get("ringrift-index"));
  return response.json();
}

export const post = (path, body) => request(path, readWriteResponse, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } });

/** Wait until this node has applied the last write, which the leader has committed. The write is valid even if that fails. */
export const waitForLastWrite = () => read(`work/pending?limit=1&index=${lastWriteIndex}&wait=5`).catch(() => {});

/**
 * Return the API path of one record. Work items get a tilde, which distinguishes an item named "pending" from the
 * `work/pending` route.
 */
export const recordPath = (table, name) => `${table}/${table === "work" ? "~" : ""}${encodeURIComponent(name)}`;

/** Decode a name from a URL. A name with invalid percent-encoding is returned unchanged. */
export function decodeName(encodedName) {
  try {
    return decodeURIComponent(encodedName);
  } catch {
    return encodedName;
  }
}
