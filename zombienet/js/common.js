// Shared by the assertion scripts: JSON-RPC, metrics, nsn-node commands and retries.

const { execFile } = require("node:child_process");
const { setTimeout: sleep } = require("node:timers/promises");

// Calls a JSON-RPC method of the node `name`. `networkInfo` comes from zombienet.
async function rpc(networkInfo, name, method, params = []) {
  const url = rpcUrl(networkInfo, name);
  const response = await fetch(url, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ jsonrpc: "2.0", id: 1, method, params }),
    signal: AbortSignal.timeout(30_000),
  });
  const answer = await response.json();
  if (answer.error) throw new Error(`${method} on ${name}: ${answer.error.message}`);
  return answer.result;
}

// The HTTP URL of a node's JSON-RPC. Zombienet provides the WebSocket URL with the same port.
function rpcUrl(networkInfo, name) {
  return networkInfo.nodesByName[name].wsUri.replace(/^ws/, "http");
}

// Value of a metric of the node `name`, summed over all labels, or over those that contain `label`;
// 0 if it does not exist. `readMetric` of series.js fails at an unknown name instead.
async function metric(networkInfo, name, metricName, label = "") {
  const response = await fetch(networkInfo.nodesByName[name].prometheusUri, {
    signal: AbortSignal.timeout(10_000),
  });
  const text = await response.text();
  return text
    .split("\n")
    .filter((line) => line.startsWith(`${metricName}{`) || line.startsWith(`${metricName} `))
    .filter((line) => line.includes(label))
    .reduce((sum, line) => sum + Number(line.slice(line.lastIndexOf(" ") + 1)), 0);
}

// Runs an `nsn-node` command. Returns its standard output, parsed as JSON.
function nsnNode(...args) {
  const node = process.env.NSN_NODE ?? "nsn-node";
  return new Promise((resolve, reject) => {
    execFile(node, args, (error, stdout, stderr) => {
      if (error) reject(new Error(`nsn-node ${args.join(" ")}: ${stderr.trim() || error.message}`));
      else resolve(JSON.parse(stdout));
    });
  });
}

// Calls `attempt` until it returns a value other than undefined. After `seconds`, throws the error
// of the last attempt, or a timeout error with the text `what`.
async function until(what, seconds, attempt) {
  const end = Date.now() + seconds * 1000;
  for (;;) {
    let reason = new Error(`${what}: not within ${seconds} s`);
    try {
      const result = await attempt();
      if (result !== undefined) return result;
    } catch (error) {
      reason = error;
    }
    if (Date.now() > end) throw reason;
    await sleep(500);
  }
}

// File in which a publishing script stores the content id for a fetching script.
function publishedFile(networkInfo, label = "sample") {
  return `${networkInfo.tmpDir}/published-${label}.json`;
}

module.exports = { rpc, rpcUrl, metric, nsnNode, until, publishedFile };
