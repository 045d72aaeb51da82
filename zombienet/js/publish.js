// Publishes a file on the node that the script runs for, and stores the content id for fetch.js. The
// file is that of the variable NSN_SAMPLE, or else consists of random bytes.

const { randomBytes } = require("node:crypto");
const { writeFile } = require("node:fs/promises");
const { nsnNode, publishedFile, rpc, rpcUrl, until } = require("./common.js");

const RANDOM_BYTES = 2_500_000;

async function run(name, networkInfo) {
  const file = process.env.NSN_SAMPLE ?? `${networkInfo.tmpDir}/sample-of-${name}.bin`;
  if (!process.env.NSN_SAMPLE) await writeFile(file, randomBytes(RANDOM_BYTES));

  const published = await until("publishing", 60, () =>
    nsnNode("content", "publish", file, "--rpc-url", rpcUrl(networkInfo, name), "--json"),
  );
  const kept = await rpc(networkInfo, name, "content_v1_list");
  if (!kept.some((content) => content.content_id === published.content_id)) {
    throw new Error(`${name} does not list ${published.content_id} after publishing it`);
  }
  await writeFile(publishedFile(networkInfo), JSON.stringify({ by: name, ...published, file }));
}

module.exports = { run };
