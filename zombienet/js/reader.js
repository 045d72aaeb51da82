// The reader of referee.zndsl: a subscriber that continues at its last position. The argument names a step.
/* global zombie */

const assert = require("node:assert/strict");
const { readFile, writeFile } = require("node:fs/promises");
const { rpc, until } = require("./common.js");

const PREFIX = "square/news ";

const toHex = (text) => `0x${Buffer.from(text).toString("hex")}`;
const toText = (hex) => Buffer.from(hex.slice(2), "hex").toString();
const positionFile = (network) => `${network.tmpDir}/position`;
const publish = (network, text) => rpc(network, "alice", "p2p_v1_publish", ["tasks", toHex(PREFIX + text)]);
const textOf = ({ payload }) => toText(payload).slice(PREFIX.length);

// Subscribes on a new WebSocket, runs `meanwhile`, and disconnects after `count` messages. Returns them.
async function read({ name, network }, after, count, meanwhile) {
  const api = await zombie.connect(network.nodesByName[name].wsUri);
  try {
    const messages = [];
    const params = ["tasks", { after, prefix: toHex(PREFIX) }];
    // Zombienet's polkadot.js lacks the definitions of @nsn/types.
    await api._rpcCore.provider.subscribe("p2p_v1_message", "p2p_v1_subscribe", params, (_, message) => messages.push(message));

    await meanwhile();
    return await until("the messages", 30, () => (messages.length >= count ? messages : undefined));
  } finally {
    await api.disconnect();
  }
}

const steps = {
  async reconnect({ name, network }) {
    const [first] = await read({ name, network }, null, 1, () => publish(network, "before"));
    const absent = Array.from({ length: 10 }, (_, number) => `absent ${number}`);
    for (const text of absent) await publish(network, text);

    const messages = await read({ name, network }, first.position, absent.length + 1, () => publish(network, "after"));
    assert.deepEqual(messages.map(textOf).sort(), [...absent, "after"]);
    assert.deepEqual(messages.filter(({ gap, missed }) => gap || missed > 0), []);
    await writeFile(positionFile(network), messages.at(-1).position);
  },

  async resumeAfterRestart({ name, network }) {
    const after = await readFile(positionFile(network), "utf8");
    const readPage = () => rpc(network, name, "p2p_v1_messages", ["tasks", { after, prefix: toHex(PREFIX) }]);
    assert.equal((await until("the node", 60, readPage)).gap, true);

    const publishUntilHeard = () =>
      until("the overlay", 60, async () => {
        await publish(network, "restarted");
        return (await readPage()).messages[1];
      });
    const [first, second] = await read({ name, network }, after, 2, publishUntilHeard);
    assert.deepEqual([first.gap, second.gap], [true, false]);
  },
};

module.exports = { run: (name, network, [step]) => steps[step]({ name, network }) };
