// The view of one node: its idle reason, its jobs over the last 24 hours, its GPUs and its cost.

import { h, svg, table, withInlineCode } from "./dom.js";
import { timeTicks } from "./axes.js";
import { badge } from "./badges.js";
import { card, cardWidth } from "./cards.js";
import { sparkline } from "./chart.js";
import { read, recordPath } from "./api.js";
import { withPeerDefaults } from "./api_defaults.js";
import { withParams } from "./address.js";
import { describeCostPeriod, formatCost, hasPrice, priceCommand } from "./cost.js";
import { jobLink, withJobLinks } from "./job_names.js";
import { jobStatus, markUnreachable } from "./jobs.js";
import { capacityUnit, formatHourlyPrice, nodeBadge } from "./nodes.js";
import { computeAgeMs, hasScope, readCached, store, toLocalTime } from "./polling.js";
import { formatBytes, formatDuration, formatTime, join, number, pluralize } from "./text.js";
import { scrollable } from "./widgets.js";

const DAY_MS = 86_400_000;
const GPU_REFRESH_MS = 15_000;
const MAX_FINISHED_JOBS = 8_000;
const MAX_SLOT_ROWS = 16;
/** [color index, bar height] for each work type, so that color is not the only cue. All other types share one style. */
const BAR_STYLES = { selfplay: [0, 16], training: [1, 20], evaluation: [2, 10] };
const METRICS = [["cpu_busy", "CPU usage", (value) => `${number(value)} %`], ["memory_free", "Free memory", formatBytes], ["disk_free", "Disk space for jobs", formatBytes], ["gpu_busy", "GPU utilization", (value) => `${number(value)} %`], ["jobs", "Jobs", number]];

/** The jobs of the node on display: the ended ones by ID, the active ones, and the cluster's last event at that time. */
let timelineJobs = {};

/** Add the ended jobs that `cache` lacks, and replace its active jobs. `sinceMs` is set if there are too many to read. */
async function updateTimelineJobs(cache) {
  const eventSeq = store.status.event_seq;
  const readPage = (after) => read(withParams("jobs", { ended: true, limit: cache.eventSeq === undefined ? 1_000 : 50, peer: cache.name, after }));
  let page = await readPage("");
  const { active_jobs: active } = page;
  const ended = [...page.ended_jobs];
  const hasOlderJobs = () => page.next && !cache.ended.has(ended.at(-1)?.job) && !(computeAgeMs(ended.at(-1)?.finished_at_ms) > DAY_MS);
  while (hasOlderJobs() && ended.length < MAX_FINISHED_JOBS) {
    page = await readPage(page.next);
    ended.push(...page.ended_jobs);
  }
  if (hasOlderJobs()) cache.sinceMs = ended.at(-1).granted_at_ms;
  // The list is in the order of assignment, so a long job that has just ended can be on a page that was not read.
  const listedIds = new Set([...active, ...ended].map(({ job }) => job));
  const longJobs = await Promise.all(cache.active.filter(({ job }) => !listedIds.has(job)).map(({ job }) => read(recordPath("jobs", job)).catch(() => null)));
  for (const job of [...ended, ...longJobs.filter(Boolean).map((view) => view.job)]) cache.ended.set(job.job, job);
  for (const job of cache.ended.values()) if (computeAgeMs(job.finished_at_ms) > DAY_MS) cache.ended.delete(job.job);
  Object.assign(cache, { active, eventSeq });
}

/** Return a node's active jobs and those of the last 24 hours as {jobs, sinceMs}. */
async function readTimelineJobs(name) {
  if (timelineJobs.name !== name) timelineJobs = { name, ended: new Map(), active: [], sinceMs: 0 };
  const cache = timelineJobs;
  if (cache.eventSeq !== store.status.event_seq) await updateTimelineJobs(cache);
  return { jobs: [...cache.ended.values(), ...cache.active.filter(({ job }) => !cache.ended.has(job))], sinceMs: cache.sinceMs };
}

/**
 * Lay out jobs as timeline rows of {name, bars: [{from, to, type, config, jobs}]}. A GPU job goes in the rows of its
 * GPUs, and any other job in the first CPU slot that was free.
 */
function timelineRows({ facts }, jobs, from, to) {
  const gpuRows = facts.gpus.map((_, index) => ({ name: `GPU ${index}`, bars: [] }));
  const slotRows = Array.from({ length: Math.min(facts.cpu_slots, MAX_SLOT_ROWS) }, (_, index) => ({ name: `slot ${index}`, bars: [] }));
  const maxMergeGapMs = DAY_MS / 1500;
  for (const job of [...jobs].sort((a, b) => a.granted_at_ms - b.granted_at_ms)) {
    const bar = { ...clipJobToRange(job, from, to), type: job.work_type, config: job.config, jobs: 1 };
    if (bar.to < from) continue;
    const freeSlot = slotRows.find(({ bars }) => !bars.length || bars.at(-1).to <= bar.from) ?? slotRows[0];
    const jobRows = job.gpus.length ? gpuRows.filter((_, index) => job.gpus.includes(facts.gpus[index].uuid)) : freeSlot ? [freeSlot] : [];
    for (const { bars } of jobRows) {
      const last = bars.at(-1);
      // Merge consecutive jobs of the same type and config into one bar.
      if (last && last.type === bar.type && last.config === bar.config && bar.from - last.to < maxMergeGapMs) {
        last.to = Math.max(last.to, bar.to);
        last.jobs += 1;
      } else bars.push({ ...bar });
    }
  }
  return [...gpuRows, ...slotRows.filter(({ bars }) => bars.length || !gpuRows.length)];
}

/** Return the part of a job's run that lies in a range of the browser's clock. The range ends now. */
function clipJobToRange(job, from, to) {
  const startMs = to - computeAgeMs(job.started_at_ms || job.granted_at_ms);
  const endMs = job.finished_at_ms ? to - computeAgeMs(job.finished_at_ms) : to;
  return { from: Math.max(startMs, from), to: endMs };
}

/** Return the fraction of the time in which a job was running, averaged over all rows. */
function busyFraction(rows, from, to) {
  let busy = 0;
  for (const { bars } of rows) {
    let end = from;
    for (const bar of bars) [busy, end] = [busy + Math.max(bar.to - Math.max(bar.from, end), 0), Math.max(end, bar.to)];
  }
  return busy / (rows.length * (to - from) || 1);
}

/** Return the fraction of the CPU slots that jobs occupied. The timeline has too few rows to derive it from. */
function allocatedSlotFraction({ facts }, jobs, from, to) {
  const durationMs = (job) => {
    const span = clipJobToRange(job, from, to);
    return Math.max(span.to - span.from, 0);
  };
  const slotMs = jobs.reduce((total, job) => total + durationMs(job) * (job.needs.cpu_slots ?? 1), 0);
  return Math.min(slotMs / (facts.cpu_slots * (to - from) || 1), 1);
}

function timeline(rows, from, to) {
  const width = cardWidth();
  const [left, rowHeight] = [64, 28];
  const x = (timeMs) => left + ((timeMs - from) / (to - from)) * (width - left);
  const height = rows.length * rowHeight + 24;
  return svg("svg", { class: "timeline", viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": "Timeline of jobs in the last 24 hours" },
    rows.map(({ name, bars }, index) => [
      svg("text", { x: 0, y: index * rowHeight + 18 }, name),
      svg("line", { class: "grid", x1: left, x2: width, y1: index * rowHeight + 24, y2: index * rowHeight + 24 }),
      bars.map((bar) => {
        const [colorIndex, barHeight] = BAR_STYLES[bar.type] ?? [3, 14];
        const barWidth = Math.max(x(bar.to) - x(bar.from) - 1, 1);
        const tooltip = `${join([bar.type, bar.config])}: ${formatTime(bar.from)} to ${formatTime(bar.to)}${bar.jobs > 1 ? `, ${number(bar.jobs)} jobs` : ""}`;
        return svg("g", { class: `c${colorIndex}` }, svg("title", null, tooltip),
          svg("rect", { class: "bar", x: x(bar.from), y: index * rowHeight + 23 - barHeight, width: barWidth, height: barHeight, rx: 2 }),
          barWidth > 8 * (bar.config.length + 1) && svg("text", { class: "in", x: x(bar.from) + 5, y: index * rowHeight + 19 }, bar.config));
      }),
    ]),
    timeTicks(from, to, width / 110).filter(([tickMs]) => to - tickMs > (to - from) / 12).map(([tickMs, text]) =>
      svg("text", { x: x(tickMs), y: height - 4, "text-anchor": "middle" }, text)),
    svg("text", { x: width, y: height - 4, "text-anchor": "end" }, "now"));
}

const legend = (rows) => [...new Set(rows.flatMap(({ bars }) => bars).map((bar) => (BAR_STYLES[bar.type] ? bar.type : "other work")))].map((type) => {
  const [colorIndex, barHeight] = BAR_STYLES[type] ?? [3, 14];
  return h("span", { class: "legend" }, svg("svg", { class: `key c${colorIndex}`, viewBox: "0 0 12 20", "aria-hidden": "true" }, svg("rect", { class: "bar", y: 20 - barHeight, width: 12, height: barHeight })), type);
});

const describeAllocation = (row) => join([row.capacity > 0 && `${number(row.allocated)} of ${pluralize(row.capacity, capacityUnit(row))} allocated`, row.reason]);

/** The GPU memory usage that the node last reported, by GPU UUID. It is fetched in the background. */
let gpuMemory = { name: "", atMs: 0, gpus: {} };

async function readGpuMemory(name) {
  if (gpuMemory.name === name && Date.now() - gpuMemory.atMs < GPU_REFRESH_MS) return;
  const entry = { name, atMs: Date.now(), gpus: gpuMemory.name === name ? gpuMemory.gpus : {} };
  gpuMemory = entry;
  // The page is complete without these readings if the node is unreachable.
  const { gpus } = await read(`${recordPath("peers", name)}/gpus`).catch(() => ({ gpus: [] }));
  entry.gpus = Object.fromEntries(gpus.map((usage) => [usage.gpu, usage]));
  dispatchEvent(new Event("draw"));
}

const gpuTable = (peer, jobs, memoryByGpu) => table(["GPU", "Utilization", "Memory", "Jobs", "Temperature"], peer.facts.gpus.map((gpu, index) => [
  `${index} ${gpu.name || gpu.uuid}`,
  [h("progress", { value: gpu.busy_percent, max: 100, "aria-label": `Usage of GPU ${index}` }), `${gpu.busy_percent} %`],
  [memoryByGpu[gpu.uuid] ? `${formatBytes(memoryByGpu[gpu.uuid].used_bytes)} of ${formatBytes(gpu.memory_bytes)}` : formatBytes(gpu.memory_bytes), gpu.foreign_bytes > 0 && h("span", { class: "dim" }, `${formatBytes(gpu.foreign_bytes)} used by other processes`)],
  (gpu.fault && [badge("failed", "faulty"), h("span", { class: "dim" }, gpu.fault)]) || (peer.gpu_drains.some((drain) => drain.gpu === gpu.uuid) && badge("drained")) || join(jobs.filter((job) => job.gpus.includes(gpu.uuid)).map((job) => [job.work_type, job.config, memoryByGpu[gpu.uuid]?.jobs[job.job] && `uses ${formatBytes(memoryByGpu[gpu.uuid].jobs[job.job])}`].filter(Boolean).join(" "))) || "none",
  gpu.temperature_c ? `${gpu.temperature_c} °C` : "",
]));

export const node = {
  parentView: "nodes",
  sources: () => [],
  async load(name) {
    const series = METRICS.map(([key]) => `node/${name}/${key}`).join(",");
    const [view, { rows: [row] }, { jobs: recentJobs, sinceMs }, history, costs] = await Promise.all([
      readCached(recordPath("peers", name), 4, 14), readCached(withParams("search/nodes", { node: name }), 4, 14), readTimelineJobs(name),
      readCached(`metrics/history?series=${encodeURIComponent(series)}&step=1800`, 60).catch(() => null),
      readCached("costs?rows=false", 120, 600).catch(() => null),
    ]);
    const { peer, why } = view;
    if (peer.status === "alive" && peer.facts.gpus?.length) readGpuMemory(name);
    return { peer: withPeerDefaults(peer), row, jobs: markUnreachable(view.jobs, view.unreachable_jobs), why, recentJobs, sinceMs, history, costs };
  },
  draw(name, { peer, row, jobs, why, recentJobs, sinceMs, history, costs }) {
    const now = Date.now();
    const isReachable = !["unreachable", "left"].includes(row.state);
    // Nothing is known about a job after the last heartbeat of its node.
    const shownJobs = isReachable ? recentJobs : recentJobs.map((job) => ({ ...job, finished_at_ms: job.finished_at_ms || peer.heard_at_ms }));
    const currentValues = isReachable ? { cpu_busy: row.cpu_percent, memory_free: peer.load?.ram_free_bytes, disk_free: peer.facts.disk_bytes ? peer.facts.disk_free_bytes : null, gpu_busy: row.utilization, jobs: jobs.length } : {};
    const firstActivityMs = Math.min(peer.joined_at_ms, ...recentJobs.map((job) => job.granted_at_ms));
    const from = now - Math.min(DAY_MS, computeAgeMs(sinceMs), Math.max(computeAgeMs(firstActivityMs), 60_000));
    const rows = timelineRows(peer, shownJobs, from, now);
    const { facts } = peer;
    const allocatedFraction = facts.gpus.length ? busyFraction(rows.slice(0, facts.gpus.length), from, now) : allocatedSlotFraction(peer, shownJobs, from, now);
    const { bill, idle } = costs?.nodes.find((entry) => entry.node === name) ?? {};
    return [
      h("header", { class: "view-header" },
        h("div", null, h("h1", null, name, " ", nodeBadge(row)), h("p", { id: "allocation", class: "dim" }, withJobLinks(describeAllocation(row)),
          store.status.voters.includes(name) && [describeAllocation(row) && " · ", h("a", { href: "#cluster" }, store.status.leader_id === name ? "leader" : "voter")])),
        hasScope("admin") && (row.capacity > 0 || peer.draining) && h("a", { class: "button", href: `#drain/${encodeURIComponent(name)}` }, peer.draining ? "Undrain node …" : "Drain node …")),
      why && h("p", { class: "lead" }, withJobLinks(why.sentence)),
      rows.some(({ bars }) => bars.length) && card("timeline",
        h("h2", null, `${number(100 * allocatedFraction)} % allocated in the last ${formatDuration(now - from)}`, h("small", null, legend(rows))),
        timeline(rows, from, now)),
      h("div", { class: "two" },
        card("node-jobs",
          facts.gpus.length > 0 && [h("h2", null, "Measured GPU utilization"), scrollable("GPUs", gpuTable(peer, jobs, gpuMemory.name === name ? gpuMemory.gpus : {}))],
          h("h2", null, jobs.length ? pluralize(jobs.length, "active job") : "No active jobs", h("small", null, h("a", { href: withParams("#jobs", { node: name }) }, "All jobs of this node"))),
          h("ul", null, jobs.map((job) => h("li", null, jobLink(job.job, { withConfig: true }), " ", jobStatus(job), h("span", { class: "dim" }, ` assigned ${formatDuration(store.status.clock_ms - job.granted_at_ms)} ago`))))),
        card("node-details", h("h2", null, bill && hasPrice(bill) ? `${formatCost(bill)} in ${describeCostPeriod(costs)}` : "Node details"),
          h("dl", null, [
            ["Price", formatHourlyPrice(row) || (row.capacity > 0 && withInlineCode(`not set; to set it, run ${priceCommand(name)}`))],
            ["Idle", bill && row.capacity > 0 && join([`${formatDuration(idle.machine_ms)} of ${formatDuration(bill.machine_ms)} of machine time`, hasPrice(idle) && formatCost(idle)])],
            ["Last heartbeat", formatTime(toLocalTime(peer.heard_at_ms))],
            ["Hardware", join([facts.gpus.length > 0 && row.hardware, pluralize(facts.cpu_cores, "core"), pluralize(facts.cpu_slots, "CPU slot"), formatBytes(facts.ram_bytes)])],
            ["Disk", facts.disk_bytes > 0 && join([row.disk_percent !== null && `${row.disk_percent} % used`, `${formatBytes(facts.disk_free_bytes)} of ${formatBytes(facts.disk_bytes)} available for jobs, beyond the node's reserve`])],
            ["Node", join([peer.role, row.ephemeral && "ephemeral", facts.release, peer.address])],
            ["Labels", facts.labels.join(", ")],
            ["Failures", peer.failures > 0 && number(peer.failures)],
          ].filter(([, value]) => value).map(([title, value]) => [h("dt", null, title), h("dd", null, value)])),
          h("div", { class: "node-metrics" }, METRICS.map(([key, title, format]) => {
            const series = `node/${name}/${key}`;
            const values = history?.series[series] ?? [];
            const value = currentValues[key] ?? null;
            return (value !== null || values.length > 0) && h("a", { class: "figure", href: `#history/${encodeURIComponent(series)}` },
              h("span", { class: "label" }, title), h("span", { class: "value" }, value === null ? "–" : format(value)), sparkline(values, `${title} over the last 24 hours`));
          })))),
    ];
  },
};
