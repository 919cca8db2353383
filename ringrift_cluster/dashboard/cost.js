// Formats money, and renders the cost panel of the Strength view.

import { h, table } from "./dom.js";
import { branchesAddress, groupByGame } from "./branch_groups.js";
import { receivedAtMs, store } from "./polling.js";
import { formatDuration, formatTime, pluralize, signed } from "./text.js";

export const formatMoney = (cents) => (cents < 100 ? `${Number(cents.toPrecision(2))} cents` : new Intl.NumberFormat("en", { minimumFractionDigits: 2, maximumFractionDigits: 2 }).format(cents / 100));

export function costPanel() {
  const { costs } = store;
  if (!costs) return null;
  const byConfig = groupByGame(costs.rows, store.status.branches).map(({ game, branches, rows }) => {
    const sum = (field) => rows.reduce((total, row) => total + row.cost[field], 0);
    const name = branches ? h("a", { href: branchesAddress(game) }, `branches of ${game}`) : game || "other work";
    return { name, elo: branches ? undefined : costs.elo[game], cents: sum("cent_ms") / 3_600_000, time: sum("machine_ms"), priced: sum("unpriced_ms") < sum("machine_ms") };
  });
  const { total, hours } = costs;
  const hasPrices = total.unpriced_ms < total.machine_ms;
  const hasEloChanges = byConfig.some((row) => row.elo);
  const period = hours >= 24 ? "24 hours" : pluralize(hours, "hour");
  return [
    h("h2", null, hasPrices ? `Cost in the last ${period}: ${formatMoney(total.cent_ms / 3_600_000)}` : `Machine time in the last ${period}: ${formatDuration(total.machine_ms)}`),
    table(["", "Time", ...(hasPrices ? ["Cost"] : []), ...(hasEloChanges ? ["Elo"] : []), ...(hasEloChanges && hasPrices ? ["Cost per Elo"] : [])], byConfig.slice(0, 8).map((row) => [
      row.name, formatDuration(row.time), ...(hasPrices ? [row.priced ? formatMoney(row.cents) : "–"] : []), ...(hasEloChanges ? [row.elo ? signed(row.elo) : "–"] : []),
      ...(hasEloChanges && hasPrices ? [row.cents && row.elo > 0 ? formatMoney(row.cents / row.elo) : "–"] : []),
    ]), [1, 2, 3, 4]),
    total.unpriced_ms > 0 && h("p", { class: "dim" }, hasPrices ? `The cost excludes ${formatDuration(total.unpriced_ms)} on machines without a price. ` : "No machine has a price. ", "To set an hourly price, run ",
      h("code", null, "ringrift-node settings change machine/NAME cents=N")),
  ];
}
