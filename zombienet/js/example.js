// The steps of example.zndsl. The argument names one.

const assert = require("node:assert/strict");
const { execFile, spawn } = require("node:child_process");
const { createHash } = require("node:crypto");
const { readFile, writeFile } = require("node:fs/promises");
const { createInterface } = require("node:readline");
const { promisify } = require("node:util");
const { nsnNode, rpc, rpcUrl, until } = require("./common.js");

const BOB = "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty";
const NEUTRAL = 500;

// Runs a command of nsn-node at bob. Its last option gets the key file of the account //Bob.
async function asBob(network, ...args) {
  const file = `${network.tmpDir}/bob-account.key`;
  await writeFile(file, "//Bob");
  return nsnNode(...args, file, "--rpc", rpcUrl(network, "bob"), "--json");
}

// Waits until alice's gossip has a score of bob that meets a condition, and returns it.
async function gossipScore(network, isWanted) {
  const peer = await rpc(network, "bob", "system_localPeerId");
  return until("the score of bob", 200, async () => {
    const { gossip } = await rpc(network, "alice", "p2p_v1_peer", [peer]);
    return gossip.standing && isWanted(gossip) ? gossip : undefined;
  });
}

// Publishes a question at bob. Returns the texts of alice's messages with a prefix, once there are `count`.
async function ask(network, question, prefix, count) {
  await nsnNode("gossip", "publish", "tasks", question, "--rpc", rpcUrl(network, "bob"), "--json");
  return until(`the answer to ${question}`, 30, async () => {
    const { messages } = await rpc(network, "bob", "p2p_v1_messages", ["tasks"]);
    const texts = messages.map(({ payload }) => Buffer.from(payload.slice(2), "hex").toString());
    const answers = texts.filter((text) => text.startsWith(prefix));
    return answers.length >= count ? answers : undefined;
  });
}

const steps = {
  async bind(network) {
    assert.equal((await rpc(network, "bob", "state_getRuntimeVersion")).specName, "example");
    await asBob(network, "peer", "bind", "--key-file");

    const score = await gossipScore(network, () => true);
    assert.equal(score.standing.seeder, NEUTRAL);
    await writeFile(`${network.tmpDir}/first-score.json`, JSON.stringify(score));
  },

  // Each question is answered in another run of the worker, and none twice.
  async offchainWorker(network) {
    const expected = [];
    for (const text of ["hello", "again", "and again"]) {
      expected.push(`hash/answer 0x${createHash("sha256").update(text).digest("hex")}`);
      assert.deepEqual(await ask(network, `hash/ask ${text}`, "hash/", expected.length), expected);
    }
  },

  async nativeService(network) {
    const [alice, bob] = await Promise.all(["alice", "bob"].map((name) => rpc(network, name, "system_localPeerId")));
    assert.deepEqual(await ask(network, "greet/ask", "greet/", 1), [`greet/answer ${bob} has the director score ${NEUTRAL}`]);

    const providers = await rpc(network, "bob", "p2p_v1_findProviders", ["example/greeter"]);
    assert.deepEqual(providers.map(({ peer_id: peer }) => peer).sort(), [alice, bob].sort());
  },

  async publish(network) {
    await asBob(network, "storage", "register", "--units", "1", "--key-file");
    await asBob(network, "content", "publish", process.env.NSN_SAMPLE, "--register");
  },

  async curl(network) {
    const film = await until("the film", 30, async () => (await rpc(network, "alice", "content_v1_registered"))[0]);
    const { http } = await rpc(network, "alice", "relay_v1_status");
    const file = `${network.tmpDir}/fetched.mp4`;
    const url = `http://${http.http}/v1/content/${film.content_id}`;

    await until("the download", 50, () => promisify(execFile)("curl", ["-fsS", "-o", file, url]));
    assert.ok((await readFile(file)).equals(await readFile(process.env.NSN_SAMPLE)));
  },

  async audit(network) {
    const first = JSON.parse(await readFile(`${network.tmpDir}/first-score.json`, "utf8"));
    const score = await gossipScore(network, (it) => it.application.total > first.application.total);
    assert.ok(score.standing.seeder > NEUTRAL);

    // The overview takes the cause from the chain's events.
    await until("the audit in the overview", 30, async () => {
      const { accounts } = await rpc(network, "alice", "network_v1_status");
      return accounts[BOB].changes.find(({ cause }) => cause === "audit");
    });
  },

  async otherCommands(network) {
    await asBob(network, "channel", "set", "--name", "Bob", "--key-file");
    await asBob(network, "account", "send", BOB, "1", "--key-file");
    await assert.rejects(asBob(network, "channel", "bar", BOB, "--key-file"), /only root can do this, and this chain has none/);
    await assert.rejects(asBob(network, "storage", "claim", "--key-file"), /Catalogue\.NothingToClaim/);
  },

  // Zombienet starts its nodes with --rpc-methods unsafe, so this needs a further one.
  async safeByDefault(network) {
    const options = "--rpc-port=0 --listen-addr=/ip4/127.0.0.1/tcp/0 --no-mdns --no-prometheus --no-overlay";
    const node = spawn(process.env.NSN_EXAMPLE_NODE, [`--base-path=${network.tmpDir}/third`, ...options.split(" ")]);
    try {
      const third = { nodesByName: { third: { wsUri: `ws://${await rpcAddress(node)}` } } };
      // The SDK's own unsafe methods are allowed.
      await rpc(third, "third", "system_peers");
      await assert.rejects(rpc(third, "third", "node_v1_problems"), /unsafe/);
      assert.deepEqual(await rpc(third, "third", "network_v1_relays"), []);
    } finally {
      node.kill();
    }
  },
};

async function rpcAddress(node) {
  for await (const line of createInterface({ input: node.stderr })) {
    const address = /Running JSON-RPC server: addr=([^,\s]+)/.exec(line);
    if (address) return address[1];
  }
  throw new Error("the node has ended");
}

module.exports = { run: (_, network, [step]) => steps[step](network) };
