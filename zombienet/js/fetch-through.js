// Fetches the content of publish-on.js through the relay that the script runs for, and compares the
// bytes.
//
// With "asks" ("one,asks,forger"), the relay must send a request to the given node, which
// sends wrong bytes. With "avoids", it must not send it any request, although the directory lists the
// node. This uses the relay's metric of wrong hashes, since only that node causes any.

const { readFile, rm } = require("node:fs/promises");
const { nsnNode, publishedFile, rpc, until } = require("./common.js");
const { readMetric } = require("./series.js");

async function run(name, networkInfo, [label, what, node]) {
  if (!["asks", "avoids"].includes(what)) throw new Error(`unknown argument ${what}`);
  const { content_id, file, nodes } = JSON.parse(
    await readFile(publishedFile(networkInfo, label), "utf8"),
  );
  const peers = await Promise.all(
    nodes.map(async (node) => (await rpc(networkInfo, node, "p2p_v1_status")).peer_id),
  );
  const peer = peers[nodes.indexOf(node)];
  // A relay leaves graylisted providers out of its answer.
  const listed = peers.filter((id) => what === "asks" || id !== peer);
  const known = await until(`${name} finds ${nodes} in the directory`, 60, async () => {
    const found = await rpc(networkInfo, name, "content_v1_findProviders", [content_id]);
    const usable = found.filter((provider) => provider.shard_addrs.length > 0);
    const all = listed.every((id) => usable.some((provider) => provider.peer_id === id));
    return all ? usable : undefined;
  });
  const from = await until(`${name} serves shards`, 30, async () => {
    const status = await rpc(networkInfo, name, "relay_v1_status");
    return status.listen_addrs[0];
  });

  const failures = () =>
    readMetric(networkInfo, name, "nsn_relay_upstream_failures_total", "reason=wrong_hash");
  const fetches = () => readMetric(networkInfo, name, "nsn_relay_upstream_fetches_total");
  const before = { failures: await failures(), fetches: await fetches() };
  const output = `${networkInfo.tmpDir}/fetched-${label}.mp4`;
  await rm(output, { force: true });
  await nsnNode("content", "get", content_id, "--from", from, "-o", output, "--json");
  const [original, fetched] = await Promise.all([readFile(file), readFile(output)]);
  if (!original.equals(fetched)) throw new Error(`${output} differs from the published file`);

  if ((await fetches()) === before.fetches) throw new Error(`${name} fetched nothing from other nodes`);
  const failed = (await failures()) - before.failures;
  const score = known.find((provider) => provider.peer_id === peer)?.seeder_score;
  if (what === "asks" && failed === 0) {
    throw new Error(`${name} sent no request to ${node} (seeder score ${score}), so the test is invalid`);
  }
  if (what === "avoids" && failed !== 0) {
    throw new Error(`${name} sent ${failed} requests to ${node}, which has a seeder score of ${score}`);
  }
}

module.exports = { run };
