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

async function request(path, options = {}) {
  const headers = { accept: "application/json", ...options.headers };
  if (token.get()) headers.authorization = `Bearer ${token.get()}`;
  const signal = options.signal ?? AbortSignal.timeout(15_000);
  const response = await fetch(path, { ...options, headers, cache: "no-store", signal }).catch(() => {
    throw new ApiError(0, signal.aborted ? "timeout" : "disconnected", `the node at ${location.host} did not respond`);
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw new ApiError(response.status, problem.code ?? "", problem.detail ?? `the node or a proxy responded with HTTP status ${response.status}`);
}

export const read = async (path) => (await request(path)).json();
export const readText = async (path) => (await request(path, { headers: { accept: "text/plain" } })).text();
/** Download a file as a blob. The timeout is one hour because files can be large. */
export const readFile = async (path) => (await request(path, { signal: AbortSignal.timeout(3_600_000) })).blob();
export const readLines = async (path, headers = {}) => {
  const text = await (await request(path, { headers: { accept: "application/x-ndjson", ...headers } })).text();
  return text.split("\n").filter(Boolean).map((line) => JSON.parse(line));
};

let lastWriteIndex = 0;

export async function post(path, body) {
  const response = await request(path, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } });
  lastWriteIndex = Number(response.headers.get("ringrift-index"));
  return response.json();
}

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
