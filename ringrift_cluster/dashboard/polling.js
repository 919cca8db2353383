// Polls the node and caches its responses, with as few requests as possible.
//
// Each poll fetches the status and any new events. Every other data source is refetched when an event indicates that it
// has changed, and otherwise at a longer interval. A hidden tab sends no requests.

import { ApiError, read, readLines, recordPath } from "./api.js";
import { withJobDefaults, withPeerDefaults, withWorkDefaults } from "./api_defaults.js";

export const POLL_INTERVAL_MS = 4_000;
const MAX_EVENTS = 80;
// Number of past events to fetch at startup, so that some remain after routine events are filtered out.
const INITIAL_EVENT_COUNT = 800;
// A response of this size doubles the polling interval of its data source, which limits the load on a large cluster.
const LARGE_RESPONSE_BYTES = 200_000;

const EXPERIMENT_EVENTS = /^(Plan|Meeting|Match|Search|Work)/;
// Maximum number of pages to fetch for one list. A page has at most 1,000 records.
const MAX_PAGES = 10;
// The shared data sources. A source is refetched after `minIntervalS` if an event that matches `invalidatedBy` has
// occurred, and otherwise after `maxIntervalS`. `defaults` maps list fields to the functions that fill in their omitted
// values. `pagedField` is a list field whose further pages are fetched too.
const SOURCES = {
  history: { path: "metrics/history?step=900", minIntervalS: 60, maxIntervalS: 60 },
  rights: { path: "tokens/own", minIntervalS: 60, maxIntervalS: 600 },
  peers: { path: "peers?limit=1000", minIntervalS: 12, maxIntervalS: 20, invalidatedBy: /^(Peer|Gpu)/, defaults: { peers: withPeerDefaults } },
  fleet: { path: "fleet", minIntervalS: 60, maxIntervalS: 300, invalidatedBy: /^(Peer|Setting)/ },
  jobs: { path: "jobs?limit=1000", minIntervalS: 8, maxIntervalS: 30, invalidatedBy: /^(Work|Job)/, defaults: { active_jobs: withJobDefaults }, pagedField: "active_jobs" },
  pending: { path: "work/pending?limit=40", minIntervalS: 8, maxIntervalS: 60, invalidatedBy: /^Work/, defaults: { items: withWorkDefaults } },
  champions: { path: "elo/history?champions=true&most=200", minIntervalS: 20, maxIntervalS: 300, invalidatedBy: /^(Model|Gauntlet|Match|Promotion|Candidate|Work)/ },
  tests: { path: "gauntlet/results?status=running&limit=12", minIntervalS: 12, maxIntervalS: 120, invalidatedBy: /^(Gauntlet|Work|Model)/ },
  gauntlets: { path: "gauntlet/results?limit=30", minIntervalS: 12, maxIntervalS: 120, invalidatedBy: /^(Gauntlet|Work|Model)/ },
  pipeline: { path: "pipeline/status", minIntervalS: 30, maxIntervalS: 60, invalidatedBy: /^(Work|Model)/ },
  costs: { path: "costs", minIntervalS: 600, maxIntervalS: 600 },
  tournaments: { path: "tournament/list?limit=6", minIntervalS: 30, maxIntervalS: 120, invalidatedBy: EXPERIMENT_EVENTS },
  abtests: { path: "abtest/list?limit=6", minIntervalS: 30, maxIntervalS: 120, invalidatedBy: EXPERIMENT_EVENTS },
  searches: { path: "cmaes/status?limit=6", minIntervalS: 30, maxIntervalS: 120, invalidatedBy: EXPERIMENT_EVENTS },
};
/** Data sources that every view needs, for the alerts and for the links to other nodes. */
const COMMON_SOURCES = ["history", "rights", "peers", "fleet"];

/**
 * All data fetched so far.
 *
 * Each key of SOURCES holds that source's latest response. `waitReasons` is keyed by work type and `idleReasons` by
 * node. `voters` is set only while there is no leader. `error` is the error of the last poll, if it failed.
 */
export const store = {
  status: null, events: [], notable: [], waitReasons: {}, idleReasons: {}, voters: null, unsupported: new Set(), error: null, lastResponseMs: 0, lastLeaderMs: 0,
};

/** Convert a cluster timestamp to the browser's clock. */
export const toLocalTime = (atMs) => Date.now() - ((store.status?.clock_ms ?? atMs) - atMs);

/** Return whether an event is not routine. Routine events occur for every job, and the counters summarize them. */
const isNotable = ({ kind }) => !/^(Work(Queued|Claimed|Started|Completed|Returned)|ArtifactRegistered|CheckpointSaved|JobStopping|JobReleased)$/.test(kind);

const lastFetches = {};
const staleSources = new Set(Object.keys(SOURCES));

/** Fetch a path, and append up to MAX_PAGES pages in total to the list in `pagedField`. */
async function readAllPages(path, pagedField) {
  const response = await read(path);
  for (let pageCount = 1; pagedField && response.next && pageCount < MAX_PAGES; pageCount += 1) {
    const nextPage = await read(`${path}&after=${encodeURIComponent(response.next)}`);
    response[pagedField].push(...nextPage[pagedField]);
    response.next = nextPage.next;
  }
  return response;
}

async function refresh(name, nowMs) {
  const { path, defaults = {}, pagedField } = SOURCES[name];
  lastFetches[name] = { atMs: nowMs, intervalFactor: lastFetches[name]?.intervalFactor ?? 1 };
  staleSources.delete(name);
  try {
    const response = await readAllPages(path, pagedField);
    lastFetches[name].intervalFactor = 1 + JSON.stringify(response).length / LARGE_RESPONSE_BYTES;
    for (const [field, withDefaults] of Object.entries(defaults)) response[field] = response[field].map(withDefaults);
    store[name] = response;
  } catch (error) {
    // One slow request does not mean that the node is down. The source is fetched again at its next interval.
    if (error.name === "TimeoutError") return;
    if (!(error instanceof ApiError)) throw error;
    // A node of an older release may not have this route, so stop polling it.
    if ([404, 405, 410].includes(error.status)) store.unsupported.add(name);
    else if (error.status === 401) throw error;
  }
}

function isDue(name, nowMs) {
  const lastFetch = lastFetches[name];
  if (!lastFetch) return true;
  const { minIntervalS, maxIntervalS } = SOURCES[name];
  return nowMs - lastFetch.atMs >= 1000 * lastFetch.intervalFactor * (staleSources.has(name) ? minIntervalS : maxIntervalS);
}

async function readEvents() {
  const lastSeq = store.events[0]?.seq;
  const events = await readLines(lastSeq === undefined ? `events?last=${INITIAL_EVENT_COUNT}` : `events?since=${lastSeq}`);
  for (const event of events) {
    for (const [name, { invalidatedBy }] of Object.entries(SOURCES)) if (invalidatedBy?.test(event.kind)) staleSources.add(name);
    for (const [type, { work }] of Object.entries(store.waitReasons)) if (event.key === work) delete store.waitReasons[type];
  }
  events.reverse();
  store.events = [...events, ...store.events].slice(0, MAX_EVENTS);
  store.notable = [...events.filter(isNotable), ...store.notable].slice(0, MAX_EVENTS);
}

/** Fetch the reason why each of the given nodes has unused capacity. */
async function readIdleReasons(names, nowMs) {
  for (const name of Object.keys(store.idleReasons)) if (!names.includes(name)) delete store.idleReasons[name];
  for (const name of names) {
    const intervalMs = 30_000 * Math.max(1, (store.status?.total_peers ?? 0) / 100);
    if (nowMs - (store.idleReasons[name]?.atMs ?? 0) < intervalMs) continue;
    const { why } = await read(recordPath("peers", name));
    store.idleReasons[name] = { atMs: nowMs, sentence: why?.sentence ?? "" };
  }
}

/** Fetch the wait reason of the first pending item of each work type. */
async function readWaitReasons(nowMs) {
  const firstItemByType = {};
  for (const item of store.pending?.items ?? []) firstItemByType[item.spec.work_type] ??= item.spec.work;
  for (const [type, work] of Object.entries(firstItemByType)) {
    const cached = store.waitReasons[type];
    const intervalMs = 30_000 * Math.max(1, (store.status?.total_peers ?? 0) / 200);
    if (cached && (cached.work === work ? nowMs - cached.atMs < intervalMs : nowMs - cached.atMs < intervalMs / 3)) continue;
    const { why } = await read(`work/~${encodeURIComponent(work)}`);
    if (why.status === "pending") {
      store.waitReasons[type] = { work, atMs: nowMs, sentence: why.sentence };
    } else {
      // The item has left the queue since the queue was last fetched.
      delete store.waitReasons[type];
      staleSources.add("pending");
    }
  }
}

/** Poll the status, the events and the data sources that are due, and fetch idle reasons for `getIdleNodes()`. */
export async function poll(sources, getIdleNodes = () => []) {
  const nowMs = Date.now();
  try {
    store.status = await read("status");
    store.lastResponseMs = nowMs;
    if (store.status.leader_id) [store.voters, store.lastLeaderMs] = [null, nowMs];
    else store.voters = await read("raft/voters").catch(() => null);
    await readEvents().catch((error) => {
      // The node has reached its stream limit, for example because users follow logs. The next poll catches up.
      if (error.status !== 429) throw error;
    });
    const dueSources = [...COMMON_SOURCES, ...sources].filter((name) => !store.unsupported.has(name) && isDue(name, nowMs));
    await Promise.all(dueSources.map((name) => refresh(name, nowMs)));
    store.error = null;
    // Ignore errors, because the item or node may have been removed in the meantime.
    if (sources.includes("pending")) await readWaitReasons(nowMs).catch(() => {});
    await readIdleReasons(getIdleNodes(), nowMs).catch(() => {});
  } catch (error) {
    store.error = error;
  }
}

const responseCache = new Map();

/** Fetch a path, or return its cached response if that is less than `maxAgeS` old. Detail views use this function. */
export async function readCached(path, maxAgeS) {
  const cached = responseCache.get(path);
  if (cached && Date.now() - cached.atMs < 1000 * maxAgeS) return cached.value;
  const value = await read(path);
  responseCache.delete(path);
  responseCache.set(path, { atMs: Date.now(), value });
  if (responseCache.size > 20) responseCache.delete(responseCache.keys().next().value);
  return value;
}

/** Clear the caches so that the next poll refetches every data source. Call this after an action or a token change. */
export function invalidateCaches() {
  for (const name of Object.keys(SOURCES)) staleSources.add(name);
  for (const name of Object.keys(lastFetches)) delete lastFetches[name];
  responseCache.clear();
}

export const hasScope = (scope) => store.rights?.grants.includes(scope) ?? false;
