// Checks a metric with any number of labels: "NAME,LABEL=VALUE,...,CONDITION". The condition is
// `==`, `<=` or `>=` and a number. It applies to the sum of all series with these labels.
//
// Zombienet's own `reports` takes one label at most, and reads a series that it cannot find as 0. This
// script fails at an unknown name, label or value. It waits for the condition, unless a counter has
// passed it already.

const { setTimeout: sleep } = require("node:timers/promises");
const { readSeries, sumSeries } = require("./series.js");

const POLL_MILLISECONDS = 500;

async function run(node, networkInfo, args) {
  const [name, ...labels] = args.map((argument) => argument.trim());
  const [, relation, number] = /^([=<>]=) *(\d+(?:\.\d+)?)$/.exec(labels.pop()) ?? [];
  if (!relation) throw new Error(`"${args}" does not end in a condition, such as ==0 or >=1`);
  const least = relation === "<=" ? -Infinity : Number(number);
  const most = relation === ">=" ? Infinity : Number(number);

  for (;;) {
    const series = await readSeries(networkInfo, node, name);
    // A series can appear with its first event, and a condition that 0 fails cannot pass by mistake.
    const value = sumSeries(series, name, labels, { mayBeUnknown: least > 0 });
    if (least <= value && value <= most) return value;
    if (value > most && name.endsWith("_total")) throw new Error(`"${args}" is ${value} on ${node}`);

    // Zombienet ends the wait, and then the process.
    await sleep(POLL_MILLISECONDS, undefined, { ref: false });
  }
}

module.exports = { run };
