// Formats numbers, times and names for display.

const integerFormat = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const compactFormat = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const number = (value) => (value === null || value === undefined || Number.isNaN(value) ? "–" : integerFormat.format(value));
/** Format a number compactly, such as 12,400 as "12.4K". */
export const formatCompact = (value) => (value === null || value === undefined ? "–" : value < 10_000 ? integerFormat.format(value) : compactFormat.format(value));
export const signed = (value, digits = 0) => `${value < 0 ? "−" : "+"}${digits ? Math.abs(value).toFixed(digits) : number(Math.abs(value))}`;

/** Format a count with its noun, such as "1 job" or "3 jobs". */
export const pluralize = (value, singular, plural = `${singular}s`) => `${number(value)} ${value === 1 ? singular : plural}`;

export function formatDuration(ms) {
  const seconds = Math.max(Math.round(ms / 1000), 0);
  if (seconds < 100) return `${seconds} s`;
  if (seconds < 100 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} d`;
}

export function formatBytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unitIndex = 0;
  while (value >= 1024 && unitIndex < units.length - 1) [value, unitIndex] = [value / 1024, unitIndex + 1];
  return `${value >= 100 || unitIndex === 0 ? value.toFixed(0) : value.toFixed(1)} ${units[unitIndex]}`;
}

/** Abbreviate every SHA-256 digest in a text to its first 10 characters. */
export const shortenDigests = (text) => text.replace(/\b([0-9a-f]{10})[0-9a-f]{54}\b/g, "$1");

/** Convert a name such as "ModelPromoted" to "model promoted". */
export const camelCaseToWords = (kind) => kind.replace(/(?<=.)([A-Z])/g, " $1").toLowerCase();

export const formatCounts = (counts) => Object.entries(counts ?? {}).map(([name, value]) => `${number(value)} ${name}`).join(", ");

export const join = (parts) => parts.filter(Boolean).join(" · ");

const NUMBER_WORDS = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven", "twelve"];

/** Spell out the numbers up to twelve, and use digits for larger ones. */
export const spellNumber = (value) => NUMBER_WORDS[value] ?? number(value);

export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Capitalize a message, unless its first word looks like an identifier, such as a node name. */
export const capitalizeMessage = (text) => (/^[a-z]+ (?!is |has |needs )[a-z]/.test(text) ? capitalize(text) : text);

/** Return a message up to its first colon or semicolon that is not inside parentheses or a command. */
export const firstClause = (text) => /^(?:\([^)]*\)|`[^`]*`|(?![:;] ).)*/.exec(text)[0];

/** Shorten the names of the players of a match. Players that differ only in their options are named by those options. */
export function shortenPlayerNames(names) {
  const [base] = names[0]?.split(",") ?? [];
  const differInOptions = new Set(names).size > 1 && names.every((name) => name === base || name.startsWith(`${base},`));
  const isCodeVersion = /^(build|git):/.test(base);
  return names.map((name) => (differInOptions && isCodeVersion ? name.slice(base.length + 1) || "default options" : shortenDigests(name)));
}

/** Format a list as "a", "a and b" or "a, b and 7 more". */
export function formatList(names, limit = 4) {
  const parts = names.length > limit ? [...names.slice(0, limit - 1), `${number(names.length - limit + 1)} more`] : names;
  return parts.length < 2 ? parts.join("") : `${parts.slice(0, -1).join(", ")} and ${parts.at(-1)}`;
}

const TIME_FORMAT = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const DATE_FORMAT = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric", month: "short" });

/** Format a timestamp as "14:06", preceded by the date unless it is today. */
export function formatTime(ms) {
  const day = DATE_FORMAT.format(ms);
  return day === DATE_FORMAT.format(Date.now()) ? TIME_FORMAT.format(ms) : `${day}, ${TIME_FORMAT.format(ms)}`;
}

// The server clamps Elo differences to this magnitude, so an interval that reaches it is unbounded on that side.
const UNBOUNDED_ELO = 2_000;
// Estimates with a narrower confidence interval are shown with one decimal place, as in the command line.
const PRECISE_INTERVAL = 20;

export const isFiniteElo = (elo) => Math.round(Math.abs(elo)) < UNBOUNDED_ELO;

/** Return the half-width of the 95 % confidence interval for a standard error. */
export const margin95 = (stderr) => 1.96 * stderr;
export const intervalLabel = (confidence = 0.95) => `${Number((100 * confidence).toFixed(1))} % CI`;

/** Format a rating with its 95 % interval, such as "1,022 ± 131". The caller labels the interval. */
export const formatRating = ({ elo, stderr }) => `${number(elo)} ± ${number(margin95(stderr))}`;

function formatElo(elo, low, high) {
  const digits = high - low < PRECISE_INTERVAL ? 1 : 0;
  // The command line rounds a half to the even number, and the server reports many values to one decimal place.
  const isHalf = !digits && Math.abs(elo % 1) === 0.5;
  return signed(isHalf ? 2 * Math.round(elo / 2) : Number(elo.toFixed(digits)), digits);
}

/** Format the estimate of an Elo difference, which is infinite for a score of 0 % or 100 %. */
export const formatEloEstimate = ({ elo, elo_low: low, elo_high: high }) => (isFiniteElo(elo) ? formatElo(elo, low, high) : elo > 0 ? "+∞" : "−∞");

/** Format the confidence interval of an Elo difference, such as "+127 to +197" or "+378 or more". */
export function formatEloInterval({ elo_low: low, elo_high: high }) {
  const [lowText, highText] = [low, high].map((bound) => formatElo(bound, low, high));
  if (isFiniteElo(low)) return isFiniteElo(high) ? `${lowText} to ${highText}` : `${lowText} or more`;
  return isFiniteElo(high) ? `${highText} or less` : "unbounded";
}

/** Format an Elo difference with its labelled confidence interval. */
export function formatEloDifference(estimate) {
  if (!isFiniteElo(estimate.elo_low) && !isFiniteElo(estimate.elo_high)) return "too few games for an Elo estimate";
  const [label, interval] = [intervalLabel(estimate.confidence), formatEloInterval(estimate)];
  return isFiniteElo(estimate.elo) ? `${formatEloEstimate(estimate)} Elo (${label}: ${interval})` : `${interval} Elo (${label})`;
}
