// Formats money, and renders the cost panel of the home page.

import { h, table, withInlineCode } from "./dom.js";
import { branchesAddress, groupByGame } from "./branch_groups.js";
import { store, toLocalTime } from "./polling.js";
import { formatDuration, formatList, formatTime, pluralize, signed } from "./text.js";
import { loading } from "./widgets.js";

const HOUR_MS = 3_600_000;
const MAX_ROWS = 8;

/** Format an amount in hundredths of the cluster's currency. A small amount keeps two significant digits. */
export function formatMoney(cents) {
  const currency = store.nodes?.summary.currency;
  const digits = cents > 0 && cents < 10 ? { maximumSignificantDigits: 2 } : {};
  return new Intl.NumberFormat("en", { ...(currency && { style: "currency", currency, currencyDisplay: "code" }), ...digits }).format(cents / 100);
}

export const hasPrice = (cost) => cost.unpriced_ms < cost.machine_ms;
export const formatCost = (cost) => (hasPrice(cost) ? formatMoney(cost.cent_ms / HOUR_MS) : "–");
export const priceCommand = (name) => `\`ringrift-node settings change machine/${name} price_per_hour=0.50\``;
export const describeCostPeriod = ({ hours }) => `the last ${hours >= 1 ? pluralize(Math.round(hours), "hour") : formatDuration(hours * HOUR_MS)}`;

const sumCosts = (rows) => Object.fromEntries(["machine_ms", "cent_ms", "unpriced_ms"].map((field) => [field, rows.reduce((total, row) => total + row.cost[field], 0)]));

/** Return rows of {name, cost, elo} that add up to the bill. */
function billRows({ configs, elo, idle }) {
  const rows = groupByGame(configs, store.status.branches).map(({ game, branches, rows: group }) => ({
    name: branches ? h("a", { href: branchesAddress(game) }, `branches of ${game}`) : game || "other work", cost: sumCosts(group), elo: branches ? undefined : elo[game],
  }));
  const remainder = rows.length > MAX_ROWS ? rows.splice(MAX_ROWS - 1) : [];
  return [...rows, ...(remainder.length ? [{ name: `${remainder.length} more`, cost: sumCosts(remainder) }] : []), { name: h("a", { href: "#nodes?sort=idle&descending=true" }, "idle"), cost: idle }];
}

export function costPanel() {
  const { costs } = store;
  if (!costs) return loading();
  const { bill } = costs;
  const rows = billRows(costs);
  const [isPriced, hasEloChanges] = [hasPrice(bill), rows.some((row) => row.elo !== undefined)];
  const columns = [
    ["Config", (row) => row.name],
    ["Time", (row) => formatDuration(row.cost.machine_ms)],
    isPriced && ["Cost", (row) => formatCost(row.cost)],
    hasEloChanges && ["Elo", (row) => (row.elo === undefined ? "–" : row.elo ? signed(row.elo) : "±0")],
    isPriced && hasEloChanges && ["Per Elo", (row) => (row.cost.cent_ms && row.elo > 0 ? formatMoney(row.cost.cent_ms / HOUR_MS / row.elo) : "–")],
  ].filter(Boolean);
  return [
    h("h2", null, isPriced ? `${formatCost(bill)} in ${describeCostPeriod(costs)}` : `${formatDuration(bill.machine_ms)} of machine time in ${describeCostPeriod(costs)}`, h("small", null, `as of ${formatTime(toLocalTime(costs.at_ms))}`)),
    table(columns.map(([title]) => title), rows.map((row) => columns.map(([, cell]) => cell(row))), [1, 2, 3, 4]),
    costs.rollbacks.length > 0 && h("p", { class: "dim" }, `This period includes ${pluralize(costs.rollbacks.length, "rollback")} of ${formatList([...new Set(costs.rollbacks.map((period) => period.config))])}.`),
    bill.unpriced_ms > 0 && h("p", { class: "dim" }, isPriced ? `The bill excludes ${formatDuration(bill.unpriced_ms)} on machines without a price. ` : "No machine has a price. ", withInlineCode(`To set one, run ${priceCommand("NAME")}`)),
  ];
}
