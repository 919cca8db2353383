// The view that lists all nodes and their activity.
//
// Each tile is a GPU, or a CPU slot on a node without GPUs. A busy tile is filled and shows the initial of its work
// type. An idle tile is hollow.

import { h, withInlineCode } from "./dom.js";
import { store, toLocalTime } from "./polling.js";
import { capitalize, formatList, formatMoney, formatTime, join, number, pluralize, shortenDigests } from "./text.js";

const MAX_SLOT_TILES = 16;
// With more nodes than this, only the tiles are shown, and each node's name appears in a tooltip.
const COMPACT_THRESHOLD = 120;
// Maximum number of idle nodes whose reason is fetched. The other idle nodes usually have the same reason.
const MAX_IDLE_REASONS = 6;

/** Return [CSS class, letter, tooltip] for the tile of one GPU. */
function gpuTile(peer, gpu, jobs) {
  const name = gpu.name || gpu.uuid;
  const gpuJobs = jobs.filter((job) => job.gpus.includes(gpu.uuid));
  if (gpu.fault) return ["fault", "!", `${name}: ${gpu.fault}`];
  const drain = peer.gpu_drains.find((entry) => entry.gpu === gpu.uuid);
  if (drain && !gpuJobs.length) return ["out", "–", `${name} is drained: ${drain.reason || "no reason given"}`];
  if (!gpuJobs.length) return ["idle", "", `${name} is idle`];
  const heat = Math.min(Math.floor(gpu.busy_percent / 25), 3);
  return [`busy heat${heat}`, gpuJobs[0].work_type[0], `${name}: ${gpuJobs.map((job) => job.job).join(", ")}; ${gpu.busy_percent} % busy, ${gpu.temperature_c} °C`];
}

function slotTiles(peer, jobs) {
  const slots = peer.facts.cpu_slots;
  const tiles = Math.min(slots, MAX_SLOT_TILES);
  const letters = jobs.flatMap((job) => Array(Math.max(job.needs.cpu_slots, 1)).fill(job.work_type[0]));
  return Array.from({ length: tiles }, (_, n) => {
    const letter = letters[Math.floor((n * slots) / tiles)];
    return letter ? ["busy heat2", letter, ""] : ["idle", "", ""];
  });
}

/** Return why a node is unschedulable, or an empty string if it is schedulable. */
export function unschedulableReason(peer) {
  if (peer.left) return `left the cluster: ${peer.left}`;
  if (peer.status !== "alive") return `unreachable since ${formatTime(toLocalTime(peer.heard_at_ms))}`;
  if (peer.draining) return `drained: ${peer.drain_reason || "no reason given"}`;
  if (peer.held_until_ms) return `quarantined: ${peer.held_reason}`;
  return peer.facts.not_ready;
}

const nodeTiles = (peer, jobs) => (peer.facts.gpus.length ? peer.facts.gpus.map((gpu) => gpuTile(peer, gpu, jobs)) : slotTiles(peer, jobs));

/** Describe a node's hardware, such as "4 RTX 4090" or "8 CPU slots". */
export function describeHardware({ gpus, cpu_slots: slots }) {
  const gpusByModel = Object.entries(Object.groupBy(gpus, (gpu) => gpu.name.replace(/^NVIDIA (GeForce )?/, "").replace(/ \d+GB.*/, "") || "GPU"));
  return gpusByModel.length ? gpusByModel.map(([name, group]) => `${group.length} ${name}`).join(", ") : slots ? pluralize(slots, "CPU slot") : "";
}

let cachedUsage = null;

/**
 * Compute the usage of GPUs or CPU slots, per node and in total. The result is cached until the nodes or jobs are
 * refetched.
 */
function computeUsage() {
  if (cachedUsage?.peers === store.peers && cachedUsage.jobs === store.jobs) return cachedUsage;
  const byPeer = Map.groupBy(store.jobs?.active_jobs ?? [], (job) => job.peer);
  const peers = store.peers?.peers ?? [];
  const hasGpus = peers.some((peer) => peer.facts.gpus.length);
  const rows = peers.map((peer) => {
    const jobs = byPeer.get(peer.peer) ?? [];
    const capacity = hasGpus ? peer.facts.gpus.length : peer.facts.cpu_slots;
    // The activity of an unreachable node is unknown.
    const used = peer.status !== "alive" ? 0 : hasGpus
      ? peer.facts.gpus.filter((gpu) => jobs.some((job) => job.gpus.includes(gpu.uuid))).length
      : Math.min(jobs.reduce((sum, job) => sum + job.needs.cpu_slots, 0), capacity);
    return { peer, jobs, capacity, used, why: unschedulableReason(peer) };
  });
  const sum = (field, selectedRows = rows) => selectedRows.reduce((subtotal, row) => subtotal + row[field], 0);
  cachedUsage = { peers: store.peers, jobs: store.jobs, rows, unit: hasGpus ? "GPU" : "CPU slot", busy: sum("used"), total: sum("capacity"), unreachable: sum("capacity", rows.filter(({ peer }) => peer.status !== "alive")) };
  return cachedUsage;
}

export const clusterUsage = () => computeUsage();

/**
 * Return the nodes with unused capacity as {name, why, schedulable}, most idle first. Unreachable nodes are omitted,
 * because they are reported as alerts.
 */
export function idleNodes() {
  const rows = computeUsage().rows.filter((row) => row.used < row.capacity && row.peer.status === "alive");
  rows.sort((a, b) => Boolean(a.why) - Boolean(b.why) || (b.capacity - b.used) - (a.capacity - a.used) || a.peer.peer.localeCompare(b.peer.peer, "en", { numeric: true }));
  return rows.map(({ peer, why, used, capacity }) => ({ name: peer.peer, schedulable: !why, why: why || idleReason(peer.peer) || `has ${number(capacity - used)} of ${pluralize(capacity, computeUsage().unit)} idle` }));
}

/** Return the server's explanation of why a node is idle, without the node's name. */
const idleReason = (name) => (store.idleReasons[name]?.sentence ?? "").replace(`${name} `, "");

export const formatHourlyPrice = (name) => {
  const machine = store.fleet?.machines.find((entry) => entry.node_id === name)?.machine;
  const cents = machine?.rented?.cents ?? machine?.cents ?? null;
  return cents === null ? "" : `${formatMoney(cents)} per hour`;
};

function describeActivity({ peer, jobs, used, capacity, why }) {
  if (why) return capitalize(why);
  const kinds = Object.entries(Object.groupBy(jobs, (job) => join([job.work_type, job.config])));
  const jobSummary = formatList(kinds.map(([kind, group]) => (group.length > 1 ? `${group.length} × ${kind.replace(" · ", " ")}` : kind.replace(" · ", " "))), 3);
  return used ? jobSummary : capitalize(idleReason(peer.peer).replace(/^is /, "")) || jobSummary || (capacity ? "Idle" : "Accepts no jobs");
}

function nodeListItem(row, isCompact) {
  const { peer, jobs, why } = row;
  const { leader_id: leader, voters } = store.status;
  const role = leader === peer.peer ? "leader" : voters.includes(peer.peer) ? "voter" : "";
  const activity = describeActivity(row);
  const tiles = h("span", { class: "tiles" }, nodeTiles(peer, jobs).map(([kind, letter, title]) => h("i", { class: kind, title: title || null }, letter)));
  const link = { href: `#node/${encodeURIComponent(peer.peer)}`, title: join([peer.peer, role, activity]), "aria-label": isCompact ? join([peer.peer, role, activity]) : null };
  if (isCompact) return h("li", { key: peer.peer }, h("a", { ...link, class: why ? `machine unavailable ${peer.status}` : "machine" }, tiles));
  return h("li", { key: peer.peer, class: why ? `machine unavailable ${peer.status}` : "machine" },
    h("a", link, h("strong", null, peer.peer), role && h("small", null, ` ${role}`)), tiles,
    h("span", { class: "activity" }, withInlineCode(shortenDigests(activity))), h("span", { class: "dim" }, join([describeHardware(peer.facts), formatHourlyPrice(peer.peer)])));
}

export const machines = {
  title: "Nodes",
  sources: () => ["jobs"],
  idleNodesToExplain: () => idleNodes().filter((node) => node.schedulable).slice(0, MAX_IDLE_REASONS).map((node) => node.name),
  draw() {
    const { peers } = store;
    if (!peers) return h("h1", null, "Loading…");
    const { rows, unit, busy, total } = computeUsage();
    const rank = ({ peer }) => (peer.facts.gpus.length ? 0 : peer.facts.cpu_slots ? 1 : 2);
    const sorted = [...rows].sort((a, b) => rank(a) - rank(b) || a.peer.peer.localeCompare(b.peer.peer, "en", { numeric: true }));
    const isCompact = rows.length > COMPACT_THRESHOLD;
    return [
      h("h1", null, !total ? "No nodes accept jobs" : busy === total ? (total === 1 ? `The only ${unit} is busy` : `All ${pluralize(total, unit)} are busy`) : `${number(total - busy)} of ${pluralize(total, unit)} ${total - busy === 1 ? "is" : "are"} idle`),
      h("p", { class: "dim" }, isCompact ? "Filled: busy. Hollow: idle. Dash: drained. Diamond: faulty. Faded nodes are unschedulable." : "Filled: busy. Hollow: idle. “–”: drained. “!”: faulty. A letter is the initial of the work type."),
      h("ul", { id: "machines", class: isCompact ? "machines many" : "machines" }, sorted.map((row) => nodeListItem(row, isCompact))),
      peers.next && h("p", { class: "dim" }, `Showing the first ${number(rows.length)} of ${number(peers.total)} nodes.`),
    ];
  },
};
