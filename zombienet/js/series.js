// Reads metrics, and refuses names that would always give 0.

// The metrics whose series appear only with their first event, each with the known values of its labels.
const LATE = require("./late-metrics.json");

const TIMEOUT_MILLISECONDS = 10_000;

// The series of a metric at a node. Each has its `value`, and its `labels` as "LABEL=VALUE".
async function readSeries(networkInfo, node, name) {
  const signal = AbortSignal.timeout(TIMEOUT_MILLISECONDS);
  const response = await fetch(networkInfo.nodesByName[node].prometheusUri, { signal });
  if (!response.ok) throw new Error(`the metrics of ${node} have status ${response.status}`);

  const lines = (await response.text()).split("\n").filter((line) => /^\w+/.exec(line)?.[0] === name);
  if (lines.length === 0 && !Object.hasOwn(LATE, name)) throw new Error(`${node} has no metric ${name}`);

  return lines.map((line) => ({
    labels: [...line.matchAll(/(\w+)="(.*?)"[,}]/g)].map(([, label, value]) => `${label}=${value}`),
    value: Number(line.split(" ").at(-1)),
  }));
}

// The sum of the series that have all of `labels`. Throws at an unknown label, unless `mayBeUnknown` is set.
function sumSeries(series, name, labels, { mayBeUnknown = false } = {}) {
  const late = Object.entries(LATE[name] ?? {}).flatMap(([label, values]) => values.map((value) => `${label}=${value}`));
  const known = new Set([...late, ...series.flatMap((one) => one.labels)]);
  const unknown = labels.find((label) => !known.has(label));
  if (unknown !== undefined && !mayBeUnknown) {
    throw new Error(`${name} has no label ${unknown}; known ones: ${[...known].join(", ") || "none"}`);
  }

  const names = new Set(labels.map((label) => label.split("=")[0]));
  if (names.size < labels.length) throw new Error(`no series of ${name} can have all of ${labels}`);

  const chosen = series.filter((one) => labels.every((label) => one.labels.includes(label)));
  return chosen.reduce((sum, { value }) => sum + value, 0);
}

// The value of a metric at a node, summed over the series with all of `labels`.
async function readMetric(networkInfo, node, name, ...labels) {
  return sumSeries(await readSeries(networkInfo, node, name), name, labels);
}

module.exports = { readMetric, readSeries, sumSeries };
