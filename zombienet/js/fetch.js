// Fetches the content of publish.js from the relay that the script runs for, and compares the
// bytes.
//
// The relay must find the super-node through the directory. With "from-upstream", it must also fetch
// from it, and with "from-cache", serve everything from its cache.

const { readFile, rm } = require("node:fs/promises");
const { nsnNode, publishedFile, rpc, until } = require("./common.js");
const { readMetric } = require("./series.js");

async function run(name, networkInfo, [where]) {
  if (![undefined, "from-upstream", "from-cache"].includes(where)) throw new Error(`unknown argument ${where}`);
  const published = JSON.parse(await readFile(publishedFile(networkInfo), "utf8"));
  const id = published.content_id;
  const publisher = (await rpc(networkInfo, published.by, "p2p_v1_status")).peer_id;

  // The relay finds the super-node through the directory.
  await until(`${name} finds ${published.by} in the directory`, 60, async () => {
    const providers = await rpc(networkInfo, name, "content_v1_findProviders", [id]);
    return providers.some((provider) => provider.peer_id === publisher) || undefined;
  });

  const from = await until(`${name} serves shards`, 30, async () => {
    const status = await rpc(networkInfo, name, "relay_v1_status");
    return status.listen_addrs[0];
  });
  const fetches = () => readMetric(networkInfo, name, "nsn_relay_upstream_fetches_total");
  const hits = () => readMetric(networkInfo, name, "nsn_relay_cache_hits_total");
  const before = await fetches();
  const hitsBefore = await hits();
  const output = `${networkInfo.tmpDir}/fetched-by-${name}.mp4`;
  await rm(output, { force: true });
  await nsnNode("content", "get", id, "--from", from, "-o", output, "--json");
  const asked = (await fetches()) - before;

  const [original, fetched] = await Promise.all([readFile(published.file ?? process.env.NSN_SAMPLE), readFile(output)]);
  if (!original.equals(fetched)) throw new Error(`${output} differs from the published file`);
  if (where === "from-upstream" && asked < 1) {
    throw new Error(`${name} fetched nothing from other nodes: it had the video before the first fetch`);
  }
  if (where === "from-cache" && asked !== 0) {
    throw new Error(`${name} fetched ${asked} blobs from other nodes although it had cached them`);
  }
  if (where === "from-cache" && (await hits()) === hitsBefore) throw new Error(`${name} counted no cache hit`);
}

module.exports = { run };
