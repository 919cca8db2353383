// Client for this node's REST API. The token is stored only for this tab, and is sent only in the Authorization header.

const TOKEN_STORAGE_KEY = "ringrift-token";

export class ApiError extends Error {
  constructor(status, code, detail) {
    super(detail);
    this.status = status;
    this.code = code;
  }
}

export const token = {
  get: () => sessionStorage.getItem(TOKEN_STORAGE_KEY) ?? "",
  set: (value) => (value ? sessionStorage.setItem(TOKEN_STORAGE_KEY, value) : sessionStorage.removeItem(TOKEN_STORAGE_KEY)),
};

async function request(path, options = {}) {
  const headers = { accept: "application/json", ...options.headers };
  if (token.get()) headers.authorization = `Bearer ${token.get()}`;
  const response = await fetch(path, { ...options, headers, cache: "no-store", signal: options.signal ?? AbortSignal.timeout(15_000) });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw new ApiError(response.status, problem.code ?? "", problem.detail ?? `${response.status} ${response.statusText}`);
}

export const read = async (path) => (await request(path)).json();
export const readText = async (path) => (await request(path, { headers: { accept: "text/plain" } })).text();
/** Download a file as a blob. The timeout is one hour because files can be large. */
export const readFile = async (path) => (await request(path, { signal: AbortSignal.timeout(3_600_000) })).blob();
export const readLines = async (path, headers = {}) => {
  const text = await (await request(path, { headers: { accept: "application/x-ndjson", ...headers } })).text();
  return text.split("\n").filter(Boolean).map((line) => JSON.parse(line));
};
export const post = async (path, body) =>
  (await request(path, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } })).json();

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
