// Readable names for the work items and jobs that the pipeline creates. An ID that a user chose is shown as it is.

import { h, withInlineCode } from "./dom.js";
import { capitalize, shortenDigests } from "./text.js";

const repetition = (number) => (Number(number) % 1000 ? `, run ${(Number(number) % 1000) + 1}` : "");
const batch = (number) => `, batch ${Number(number) + 1}`;

/** The forms of generated IDs, each with a function that names the item. The first group of a form is the config. */
const ID_FORMS = [
  [/^selfplay-(.+)-(\d+)$/, (number) => `Self-play ${number}`],
  [/^initial-(.+)-(\d+)$/, (number) => `First model${repetition(number)}`],
  [/^training-(.+)-(g\d+)-(\d+)(?:-(.+))?$/, (model, number, step) => `${capitalize(step ?? "training")} ${model}${repetition(number)}`],
  [/^gauntlet-(.+)-(g\d+)-[0-9a-f]{8}-[0-9a-f]{8}-t\d+-(\d+)$/, (model, number) => `Gating ${model}${batch(number)}`],
  [/^gauntlet-(.+)-equal-time-(g\d+)-t\d+-(\d+)$/, (model, number) => `Equal-time test ${model}${batch(number)}`],
  [/^validation-(.+)-[0-9a-f]{16}(?:-.+)?$/, () => "Check of a new model"],
  [/^equal-(.+?)-[0-9a-f]{12}-.+$/, () => "Calibration match"],
  [/^watch-(.+)-(g\d+)-[0-9a-f]{8}-[0-9a-f]{8}-(\d+)$/, (model, number) => `Regression test ${model}${batch(number)}`],
  [/^rating-(.+?)-[0-9a-f]{12}-[0-9a-f]{12}-.+$/, () => "Rating match"],
  [/^rating-(.+?)-[0-9a-f]{12}-(.+)-\d+-\d+$/, (baseline) => `Rating match against ${baseline}`],
];

/** The generated IDs that name no config. A test is identified by the first digits of its ID, as in the list of tests. */
const ID_FORMS_WITHOUT_CONFIG = [
  [/^audit\/[0-9a-f]{24}$/, () => "Audit of a match"],
  [/^test-([0-9a-f]{8})[0-9a-f]{24}\/test-(\d+)$/, (test, number) => `A/B test ${test}${batch(number)}`],
  [/^gauntlet-([0-9a-f]{8})[0-9a-f]{24}-(\d+)$/, (test, number) => `Gating test ${test}${batch(number)}`],
];

/** Return {name, config} for the ID of a work item, such as "Training g4". `config` is empty if the ID names none. */
export function describeWork(workId) {
  for (const [pattern, formatName] of ID_FORMS) {
    const [, config, ...parts] = pattern.exec(workId) ?? [];
    if (config) return { name: formatName(...parts), config };
  }
  for (const [pattern, formatName] of ID_FORMS_WITHOUT_CONFIG) {
    const match = pattern.exec(workId);
    if (match) return { name: formatName(...match.slice(1)), config: "" };
  }
  return { name: shortenDigests(workId), config: "" };
}

/** Return {name, config} for the ID of a job, such as "Training g4, attempt 2". */
export function describeJob(jobId) {
  const [, workId = jobId, attempt = 1, rank] = /^(.+)\.(\d+)(?:\.r(\d+))?$/s.exec(jobId) ?? [];
  const { name, config } = describeWork(workId);
  return { name: `${name}${attempt > 1 ? `, attempt ${attempt}` : ""}${rank ? `, rank ${rank}` : ""}`, config };
}

/** Join a name and its config, for places that do not show the config separately. */
export const fullName = ({ name, config }) => (config ? `${name} (${config})` : name);

const namedLink = (viewName, id, description, withConfig) =>
  h("a", { href: `#${viewName}/${encodeURIComponent(id)}`, title: id }, withConfig ? fullName(description) : description.name);

export const jobLink = (jobId, { withConfig = false } = {}) => namedLink("job", jobId, describeJob(jobId), withConfig);
export const workLink = (workId, { withConfig = false } = {}) => namedLink("work", workId, describeWork(workId), withConfig);

const GENERATED_ID = /(?<![\w./-])((?:selfplay|initial|training|gauntlet|watch|rating|validation|equal)-[\w.-]*\w)/;

function linkIfGenerated(id) {
  if (describeWork(id).config) return workLink(id, { withConfig: true });
  return describeJob(id).config ? jobLink(id, { withConfig: true }) : id;
}

/** Render a message of the server. Generated IDs become links with readable names, except inside a command. */
export const withJobLinks = (message) => withInlineCode(shortenDigests(message)).map((part) =>
  (typeof part === "string" ? part.split(GENERATED_ID).map((text, index) => (index % 2 ? linkIfGenerated(text) : text)) : part));
