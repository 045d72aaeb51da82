// Waits until seeder scores meet the given conditions in the finalised state of every node.
//
// Arguments: conditions ("forger<=400,alice>=510") on nodes whose overlay keys are bound, and
// nodes to skip because they are paused ("not-on:charlie").

const { rpc, until } = require("./common.js");

async function run(_, networkInfo, conditions) {
  const wanted = [];
  const names = new Set(Object.keys(networkInfo.nodesByName));
  for (const condition of conditions) {
    if (condition.startsWith("not-on:")) {
      names.delete(condition.slice("not-on:".length));
      continue;
    }
    const [, node, relation, score] = condition.match(/^([a-z0-9-]+)(<=|>=)(\d+)$/);
    const { key } = await rpc(networkInfo, node, "p2p_v1_status");
    wanted.push({ condition, key, relation, score: Number(score) });
  }
  if (wanted.length === 0) throw new Error("no condition is given");
  for (const name of names) {
    for (const { condition, key, relation, score } of wanted) {
      await until(`${condition} on ${name}`, 280, async () => {
        const seeder = await seederScore(networkInfo, name, key);
        const holds = relation === "<=" ? seeder <= score : seeder >= score;
        if (!holds) throw new Error(`on ${name} the score is ${seeder}, not ${condition}`);
        return true;
      });
    }
  }
}

// Seeder component of the account that `key` is bound to, at the last finalised block of the node.
async function seederScore(networkInfo, name, key) {
  const block = await rpc(networkInfo, name, "chain_getFinalizedHead");
  const answer = await rpc(networkInfo, name, "state_call", [
    "ReputationApi_peer_score",
    `0x${key}`,
    block,
  ]);
  // SCALE of Option<PeerScore>: a byte, the key, and three scores of two bytes.
  const bytes = Buffer.from(answer.slice(2), "hex");
  if (bytes.length !== 1 + 32 + 3 * 2 || bytes[0] !== 1) throw new Error(`${key} is not bound`);
  return bytes.readUInt16LE(1 + 32 + 2 * 2);
}

module.exports = { run };
