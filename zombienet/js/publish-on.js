// Publishes the same file on several nodes, and stores the content id for fetch-through.js.
//
// Arguments: a label, which is appended to the sample video, and the nodes
// ("one,alice,forger"). The same bytes have the same content id, so all of these nodes provide
// it.

const { appendFile, copyFile, writeFile } = require("node:fs/promises");
const { nsnNode, publishedFile, rpcUrl, until } = require("./common.js");

async function run(_, networkInfo, [label, ...nodes]) {
  const file = `${networkInfo.tmpDir}/film-${label}.mp4`;
  await copyFile(process.env.NSN_SAMPLE, file);
  await appendFile(file, label);
  const ids = new Set();
  for (const node of nodes) {
    const published = await until(`publishing on ${node}`, 60, () =>
      nsnNode("content", "publish", file, "--rpc-url", rpcUrl(networkInfo, node), "--json"),
    );
    ids.add(published.content_id);
  }
  if (ids.size !== 1) throw new Error(`one file became ${ids.size} contents: ${[...ids]}`);
  const [content_id] = ids;
  await writeFile(publishedFile(networkInfo, label), JSON.stringify({ content_id, file, nodes }));
}

module.exports = { run };
