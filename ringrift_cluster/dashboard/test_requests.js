// Converts the values of the "New test" form to a request. `choices` is the response of `GET /players/choices`.

export const OTHER_PLAYER = "other";
export const PARAM_PREFIX = "param ";

/** Return an ID in the form that the node shortens for display. A repeated request with one ID starts only one test. */
export function generateTestId() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

const readPlayer = (values, name) => (values[name] === OTHER_PLAYER ? values[`${name}_other`].trim() : values[name]);

/** Return the conditions that differ from the config's. */
function readConditions(values) {
  const params = Object.entries(values).filter(([name, value]) => name.startsWith(PARAM_PREFIX) && value !== "").map(([name, value]) => [name.slice(PARAM_PREFIX.length), value]);
  return { params: params.length ? Object.fromEntries(params) : undefined, referee: values.referee || undefined };
}

function readStoppingRule(values) {
  const confidence = Number((values.confidence / 100).toFixed(3));
  const errorRate = Number((1 - confidence).toFixed(3));
  const rule = {
    difference: { elo: Number(values.elo) },
    fixed: { fixed: true },
    sprt: { sprt: { elo0: Number(values.elo0), elo1: Number(values.elo1), normalized: values.scale === "normalized", alpha: errorRate, beta: errorRate } },
  }[values.rule];
  return { ...rule, target_games: Number(values[`${values.rule}_games`]), confidence_threshold: confidence };
}

/** Return {path, body, address}: the request, and the URL fragment of the test that it starts. */
export function buildRequest(values, choices, generatedId) {
  const { kind, config, description } = values;
  const id = values.id?.trim() || { ab: `test-${generatedId}`, gating: `gauntlet-${generatedId}`, tournament: `tournament-${generatedId.slice(0, 8)}` }[kind];
  const address = `#${kind === "ab" ? "abtest" : kind}/${encodeURIComponent(id)}`;
  if (kind === "gating") {
    const { mode, games } = choices.gating_lengths[values.gating_length];
    return { address, path: "gauntlet/run", body: { config, gauntlet_id: id, model: values.candidate, reason: description, ...(mode ? { mode } : { cap_games: games }) } };
  }
  const common = { config, description, ...readConditions(values) };
  if (kind === "tournament") return { address, path: "tournament/start", body: { ...common, tournament_id: id, players: values.players, format: values.format, games: Number(values.match_games) } };
  return { address, path: "abtest/create", body: { ...common, test_id: id, model_a: readPlayer(values, "a"), model_b: readPlayer(values, "b"), ...readStoppingRule(values) } };
}
