// Polls the node and caches its responses, with as few requests as possible.
//
// Each poll fetches only the status. Every other data source is refetched after the status has shown a new event, and
// otherwise at a longer interval. A hidden tab sends no requests.

import { withParams } from "./address.js";
import { read, readLines, recordPath } from "./api.js";
import { withWorkDefaults } from "./api_defaults.js";
import { readList } from "./lists.js";

export const POLL_INTERVAL_MS = 5_000;
export const ACTIVE_JOBS = "pending,starting,running";
const MAX_EVENTS = 80;
// Maximum number of past events to fetch, so that some remain after routine events are filtered out.
const MAX_FETCHED_EVENTS = 800;
// A response of this size doubles the polling interval of its data source, which limits the load on a large cluster.
const LARGE_RESPONSE_BYTES = 20_000;
// A search that examines this many rows adds one second to its polling interval.
const SCANNED_ROWS_PER_S = 1_000;
const MAX_CACHED_RESPONSES = 30;

// The shared data sources. A source is refetched after `minIntervalS` if an event has occurred since it was last
// fetched, and otherwise after `maxIntervalS`.
const SOURCES = {
  rights: { title: "permissions", path: "tokens/own", minIntervalS: 600, maxIntervalS: 600 },
  nodes: { title: "nodes", path: "search/nodes?sort=idle&descending=true&limit=3&explain=3", minIntervalS: 9, maxIntervalS: 60 },
  trends: { title: "trend alerts", path: "metrics/history?series=jobs&from=-60", minIntervalS: 120, maxIntervalS: 120 },
  history: { title: "metric history", path: "metrics/history?step=900", minIntervalS: 60, maxIntervalS: 60 },
  jobs: { title: "jobs", path: `search/jobs?status=${ACTIVE_JOBS}&limit=12`, minIntervalS: 9, maxIntervalS: 30 },
  pending: { title: "queue", path: "work/pending?limit=40", minIntervalS: 9, maxIntervalS: 60 },
  // The lines of a shared job end without an event.
  sweeps: { title: "sweeps", path: "sweeps", minIntervalS: 4, maxIntervalS: 9 },
  champions: { title: "ratings", path: "elo/champions?limit=200", minIntervalS: 20, maxIntervalS: 300 },
  // The progress of a job changes without an event.
  overview: { title: "pipelines", path: "overview?stages=true", minIntervalS: 4, maxIntervalS: 9 },
  costs: { title: "costs", path: "costs?rows=false&nodes=false", minIntervalS: 120, maxIntervalS: 600 },
  tournaments: { title: "tournaments", path: "tournament/list?limit=6", minIntervalS: 30, maxIntervalS: 120 },
  searches: { title: "parameter searches", path: "cmaes/status?limit=6", minIntervalS: 30, maxIntervalS: 120 },
};

/**
 * All data fetched so far.
 *
 * Each key of SOURCES holds that source's latest response. `waitReasons` is keyed by work type. `quorum` is set only
 * while there is no leader. `error` is the error of the last poll, if it failed. `isSignedOut` is set when the node
 * refuses the token, or requires one.
 */
export const store = { status: null, events: [], notable: [], waitReasons: {}, quorum: null, error: null, isSignedOut: false, lastResponseMs: 0, lastLeaderMs: 0 };

/** Return the real time since a cluster timestamp, which includes the gaps in which the cluster clock stood still. */
export function computeAgeMs(atMs) {
  const { clock_ms: nowMs = atMs, clock_gaps: gaps = [] } = store.status ?? {};
  return gaps.reduce((ageMs, gap) => ageMs + (gap.at_ms >= atMs ? gap.duration_ms : 0), nowMs - atMs);
}

/** Convert a cluster timestamp to the browser's clock. */
export const toLocalTime = (atMs) => Date.now() - computeAgeMs(atMs);

/** Return whether an event is not routine. Routine events occur for every job, and the counters summarize them. */
const isNotable = ({ kind }) => !/^(Work(Queued|Claimed|Started|Completed|Returned)|ArtifactRegistered|CheckpointSaved|JobStopping|JobReleased)$/.test(kind);

/** For each source: when it was last requested and received, the last event at that time, and the last error. */
const fetches = {};

/** Return the sources whose last request failed, as {title, receivedMs, error}. */
export const failedSources = (sources) => sources.filter((name) => fetches[name]?.error).map((name) => ({ ...fetches[name], title: SOURCES[name].title }));

/** For the status and each source: when a poll last refreshed it or found it current. */
const polledMs = {};

/** Return when the oldest of these sources was last polled. A view's sources are not polled while another is shown. */
export const findOldestPollMs = (sources) => Math.min(...["status", ...sources].map((name) => polledMs[name] ?? Infinity));

/** Return the sources to poll for a view. Every view shows alerts, and a follower gets the trend alerts from a voter. */
export const withCommonSources = (sources) => ["rights", "nodes", ...(store.status?.role === "follower" ? ["trends"] : []), ...sources];

const listChampions = ({ configs }) => configs.map((row) => row.champion_digest).join();

async function refresh(name, nowMs) {
  const record = { intervalFactor: 1, ...fetches[name], atMs: nowMs, eventSeq: store.status.event_seq };
  fetches[name] = record;
  try {
    const response = await read(SOURCES[name].path);
    if (name === "pending") response.items = response.items.map(withWorkDefaults);
    // A new champion must not be shown with the rating of its predecessor.
    if (name === "overview" && store.overview && listChampions(response) !== listChampions(store.overview)) await refresh("champions", nowMs);
    store[name] = response;
    // A cached node table can be older than the last event, so it is requested again until it has caught up.
    const isBehind = name === "nodes" && response.summary.at_ms < lastEventClockMs;
    Object.assign(record, { receivedMs: nowMs, error: null, intervalFactor: 1 + JSON.stringify(response).length / LARGE_RESPONSE_BYTES }, isBehind && { eventSeq: -1 });
  } catch (error) {
    // One failed or slow request does not mean that the node is down.
    if (error.code === "disconnected") throw error;
    record.error = error;
  }
}

function isDue(name, nowMs) {
  const record = fetches[name];
  if (!record) return true;
  const { minIntervalS, maxIntervalS } = SOURCES[name];
  const intervalS = record.error ? Math.min(minIntervalS, 30) : record.eventSeq === store.status.event_seq ? maxIntervalS : minIntervalS;
  return nowMs - record.atMs >= 1000 * record.intervalFactor * intervalS;
}

/** The cluster time at which the dashboard first saw the current event number. */
let lastEventClockMs = 0;

async function readEvents() {
  const lastSeq = store.events[0]?.seq ?? 0;
  if (lastSeq === store.status.event_seq) return;
  const isContinuous = lastSeq > 0 && lastSeq < store.status.event_seq && store.status.event_seq - lastSeq < MAX_FETCHED_EVENTS;
  const events = await readLines(isContinuous ? `events?since=${lastSeq}` : `events?last=${MAX_FETCHED_EVENTS}`, { "ringrift-sentences": "true" });
  for (const [type, { work }] of Object.entries(store.waitReasons)) if (events.some((event) => event.key === work)) delete store.waitReasons[type];
  events.reverse();
  store.events = [...events, ...(isContinuous ? store.events : [])].slice(0, MAX_EVENTS);
  store.notable = [...events.filter(isNotable), ...(isContinuous ? store.notable : [])].slice(0, MAX_EVENTS);
}

/** Fetch the wait reason of the first pending item of each work type. */
async function readWaitReasons(nowMs) {
  const firstItemByType = {};
  for (const item of store.pending?.items ?? []) firstItemByType[item.spec.work_type] ??= item.spec.work;
  for (const [type, work] of Object.entries(firstItemByType)) {
    const cached = store.waitReasons[type];
    const intervalMs = 30_000 * Math.max(1, store.status.total_peers / 100);
    if (cached && (cached.work === work ? nowMs - cached.atMs < intervalMs : nowMs - cached.atMs < intervalMs / 3)) continue;
    const { why } = await read(recordPath("work", work));
    // The item may have left the queue since the queue was last fetched.
    if (why.status === "pending") store.waitReasons[type] = { work, atMs: nowMs, sentence: why.sentence };
    else delete store.waitReasons[type];
  }
}

async function readStatus() {
  try {
    return await read("status?loops=false");
  } catch (error) {
    store.isSignedOut = error.status === 401 || error.code === "forbidden";
    throw error;
  }
}

/** Poll the status and the data sources that are due. The pseudo-source "events" selects the event list. */
export async function poll(sources) {
  const nowMs = Date.now();
  try {
    const previousSeq = store.status?.event_seq;
    store.status = await readStatus();
    // Any source may have changed while the node did not respond.
    if (["disconnected", "not_ready"].includes(store.error?.code)) invalidateCaches();
    store.lastResponseMs = nowMs;
    if (previousSeq !== undefined && previousSeq !== store.status.event_seq) lastEventClockMs = store.status.clock_ms;
    if (store.status.leader_id) [store.quorum, store.lastLeaderMs] = [null, nowMs];
    else store.quorum = await readCached("raft/quorum", 4).catch(() => null);
    await Promise.all(withCommonSources(sources).filter((name) => name !== "events" && isDue(name, nowMs)).map((name) => refresh(name, nowMs)));
    if (sources.includes("events")) {
      await readEvents().catch((error) => {
        // The node has reached its stream limit, for example because users follow logs. The next poll catches up.
        if (error.status !== 429) throw error;
      });
    }
    store.error = null;
    for (const name of ["status", ...sources]) polledMs[name] = Date.now();
    // Ignore errors, because the item may have been removed in the meantime.
    if (sources.includes("pending")) await readWaitReasons(nowMs).catch(() => {});
  } catch (error) {
    store.error = error;
  }
}

const responseCache = new Map();

/**
 * Fetch a path, or return its cached response if that is less than `maxAgeS` old. If no event has occurred since the
 * request, the limit is `quietMaxAgeS` instead. Searches of large tables are cached longer.
 */
export async function readCached(path, maxAgeS, quietMaxAgeS = maxAgeS, readPath = read) {
  const cached = responseCache.get(path);
  const eventSeq = store.status?.event_seq;
  if (cached && (cached.isPending || Date.now() - cached.atMs < 1000 * (cached.extraAgeS + (cached.eventSeq === eventSeq ? quietMaxAgeS : maxAgeS)))) return cached.response;
  const entry = { eventSeq, isPending: true, response: readPath(path) };
  responseCache.delete(path);
  responseCache.set(path, entry);
  if (responseCache.size > MAX_CACHED_RESPONSES) responseCache.delete(responseCache.keys().next().value);
  try {
    const value = await entry.response;
    Object.assign(entry, { isPending: false, atMs: Date.now(), extraAgeS: (value.scanned ?? 0) / SCANNED_ROWS_PER_S });
    return value;
  } catch (error) {
    responseCache.delete(path);
    throw error;
  }
}

/** Like `readCached`, for a paginated list whose rows are in `field`. */
export const readListCached = (path, query, field, maxAgeS, quietMaxAgeS = maxAgeS) =>
  readCached(withParams(path, query), maxAgeS, quietMaxAgeS, () => readList(path, query, field));

/** Clear the caches so that the next poll refetches every data source. */
export function invalidateCaches() {
  for (const record of Object.values(fetches)) record.atMs = 0;
  for (const reason of Object.values(store.waitReasons)) reason.atMs = 0;
  responseCache.clear();
}

export const hasScope = (scope) => store.rights?.grants.includes(scope) ?? false;
