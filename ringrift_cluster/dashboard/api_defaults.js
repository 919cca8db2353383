// Fills in the fields that the API omits from a record when they have their default value.

const NODE_FACTS_DEFAULTS = {
  hostname: "", release: "", cpu_cores: 0, cpu_slots: 0, ram_bytes: 0, disk_bytes: 0, disk_free_bytes: 0, gpus: [], labels: [], not_ready: "",
};
const GPU_DEFAULTS = { name: "", memory_bytes: 0, fault: "", busy_percent: 0, temperature_c: 0, foreign_bytes: 0 };
const WORK_SPEC_DEFAULTS = { config: "", template: "", params: {}, inputs: [], priority: 50 };

export const withPeerDefaults = (peer) => {
  const facts = { ...NODE_FACTS_DEFAULTS, ...peer.facts };
  return { ...peer, facts: { ...facts, gpus: facts.gpus.map((gpu) => ({ ...GPU_DEFAULTS, ...gpu })) } };
};
export const withWorkDefaults = (item) => ({ ...item, spec: { ...WORK_SPEC_DEFAULTS, ...item.spec } });
