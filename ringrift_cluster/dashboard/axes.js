// Chooses the ticks of chart axes. A tick is [value, label], and the labels of an axis are distinct at any range.

import { formatTime, number } from "./text.js";

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;
const TICK_INTERVALS_MS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440, 2880, 10_080, 20_160, 40_320, 120_960].map((minutes) => minutes * MINUTE_MS);
/** The significant digits of a tick. Further digits are rounding errors. */
const MAX_DIGITS = 12;

const numberFormat = (options) => new Intl.NumberFormat("en", { maximumSignificantDigits: MAX_DIGITS, ...options }).format;
const [formatPlain, formatShort, formatScientific] = [{}, { notation: "compact" }, { notation: "scientific" }].map(numberFormat);
const dateFormat = (options) => new Intl.DateTimeFormat("en-GB", options).format;
const CLOCK = { hour: "2-digit", minute: "2-digit" };
const DATE = { day: "numeric", month: "short" };
const [formatClock, formatDayAndClock, formatDate, formatDateAndYear] = [CLOCK, { weekday: "short", ...CLOCK }, DATE, { ...DATE, year: "numeric" }].map(dateFormat);

/** Return about `maxTicks` round values between `low` and `high`. */
function roundValues(low, high, maxTicks) {
  const magnitude = Math.max(Math.abs(low), Math.abs(high));
  const minStep = Math.max((high - low) / maxTicks, magnitude * 10 ** (1 - MAX_DIGITS)) || 1;
  const power = 10 ** Math.floor(Math.log10(minStep));
  const step = [1, 2, 5, 10].map((n) => n * power).find((n) => n >= minStep);
  const first = Math.ceil(low / step);
  return Array.from({ length: Math.floor(high / step + 0.001) - first + 1 }, (_, n) => Number(((first + n) * step).toPrecision(MAX_DIGITS)));
}

/** Return round values for a logarithmic axis, preferring 1, 2 and 5 times a power of ten. */
function logarithmicValues(low, high, maxTicks) {
  const [first, last] = [Math.floor(Math.log10(low)), Math.ceil(Math.log10(high))];
  const inRange = (factors) => Array.from({ length: last - first + 1 }, (_, n) => factors.map((factor) => Number(`${factor}e${first + n}`))).flat().filter((value) => value >= low && value <= high);
  const values = inRange([1, 2, 5]).length > maxTicks + 3 ? inRange([1]) : inRange([1, 2, 5]);
  return values.filter((_, index) => index % Math.ceil(values.length / (maxTicks + 3)) === 0);
}

/** Label values without rounding them, in the plain notation unless another one is much shorter. */
function exactLabels(values, isLinear = true) {
  const decimals = Math.max(0, ...values.map((value) => formatPlain(value).split(".")[1]?.length ?? 0));
  const formatAligned = (value) => value.toLocaleString("en", { minimumFractionDigits: decimals });
  const formats = [isLinear && decimals <= MAX_DIGITS ? formatAligned : formatPlain, formatShort, formatScientific];
  const [plain, short, scientific] = formats.map((format) => values.map((value) => format(value).replace(/^-/, "−").replace("E", "e").replace(/^0e0$/, "0")));
  const longest = (labels) => Math.max(...labels.map((label) => label.length));
  if (longest(plain) > 7 && longest(scientific) + 1 < Math.min(longest(plain), longest(short))) return scientific;
  return longest(plain) > 5 && longest(short) + 1 < longest(plain) ? short : plain;
}

const toTicks = (values, labels = exactLabels(values)) => values.map((value, index) => [value, labels[index]]);

/** Return the ticks of a value axis. The optional `format` labels them, unless it gives two ticks the same label. */
export function valueTicks(low, high, maxTicks, { log = false, format } = {}) {
  const isLinear = !log || high / low <= 10;
  let values = isLinear ? roundValues(low, high, maxTicks) : logarithmicValues(low, high, maxTicks);
  if (isLinear && values.length < 3) values = roundValues(low, high, Math.max(1.6 * maxTicks, 5));
  const labels = format && values.map((value) => String(format(value)));
  return toTicks(values, labels && new Set(labels).size === values.length ? labels : exactLabels(values, isLinear));
}

function formatTimeTick(timeMs, stepMs, spanMs) {
  if (spanMs > 300 * DAY_MS) return formatDateAndYear(timeMs);
  if (stepMs >= DAY_MS || formatClock(timeMs) === "00:00") return formatDate(timeMs);
  return spanMs >= DAY_MS ? formatDayAndClock(timeMs) : formatClock(timeMs);
}

/** Return the ticks of a time axis, aligned to the hours and days of the browser's time zone. */
export function timeTicks(from, to, maxTicks) {
  const step = TICK_INTERVALS_MS.find((interval) => (to - from) / interval <= maxTicks) ?? (to - from) / maxTicks;
  const zoneOffsetMs = new Date(to).getTimezoneOffset() * MINUTE_MS;
  // At the end of daylight saving time, a time of day occurs twice.
  const timesByLabel = new Map();
  for (let timeMs = Math.ceil((from - zoneOffsetMs) / step) * step + zoneOffsetMs; timeMs <= to; timeMs += step) timesByLabel.set(formatTimeTick(timeMs, step, to - from), timeMs);
  return [...timesByLabel].map(([label, timeMs]) => [timeMs, label]);
}

/** The x-axis types. `describe` formats a value, `ticks` returns the ticks in a range, and `end` labels the end of the axis. */
export const TIME_AXIS = { describe: formatTime, ticks: timeTicks, end: "now" };
export const STEP_AXIS = {
  describe: (step) => `step ${number(step)}`,
  ticks: (from, to, maxTicks) => toTicks(roundValues(from, to, maxTicks).filter(Number.isInteger)),
  end: "steps",
};
export const GAMES_AXIS = { ...STEP_AXIS, describe: (games) => `after ${number(games)} games`, end: "games" };
export const GENERATION_AXIS = {
  describe: (generation) => `generation ${number(generation)}`,
  ticks: (from, to, maxTicks) => roundValues(from, to, 1.5 * maxTicks).filter(Number.isInteger).map((generation) => [generation, `g${generation}`]),
  end: "",
};
export const machineHoursAxis = {
  describe: (hours) => `after ${Number(hours.toPrecision(3))} machine hours`,
  ticks: (from, to, maxTicks) => toTicks(roundValues(from, to, maxTicks)),
  end: "machine hours",
};
