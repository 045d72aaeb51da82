// The referee of referee.zndsl. The argument names a step.
/* global zombie */

const assert = require("node:assert/strict");
const { rpc, until } = require("./common.js");

const TASKS = 25;
const WORKERS = ["honest", "careless"];

const keyOf = (name) => new zombie.Keyring({ type: "sr25519" }).addFromUri(`//${name}`);

// Submits a call, and waits until it is final. A call inside a proxy or sudo reports its failure only in an event.
async function submit(api, transaction, signer) {
  const { events, dispatchError } = await new Promise((resolve, reject) => {
    transaction.signAndSend(signer, (result) => result.status.isFinalized && resolve(result)).catch(reject);
  });

  const results = events.filter(({ event }) => ["ProxyExecuted", "Sudid"].includes(event.method));
  const error = dispatchError ?? results.map(({ event }) => event.data[0]).find((result) => result.isErr)?.asErr;
  if (error) throw new Error(error.isModule ? api.registry.findMetaError(error.asModule).name : error.toString());
}

const steps = {
  // The only step that has root's key.
  async appointReferee({ api }) {
    const root = keyOf("Alice");
    const referee = keyOf("Eve");
    await submit(api, api.tx.proxy.addProxy(referee.address, "Referee", 0), root);
  },

  async findWorkers({ call, network }) {
    for (const worker of WORKERS) {
      await until("the record", 60, async () => (await rpc(network, worker, "p2p_v1_provide", ["square/worker"])) || undefined);
    }

    const workers = await call("p2p_v1_findProviders", "square/worker");
    const accounts = ["Charlie", "Dave"].map((name) => keyOf(name).address);
    assert.deepEqual(workers.map(({ account }) => account).sort(), accounts.sort());
    for (const { peer_id: peer } of workers) assert.equal(await call("p2p_v1_connect", peer), peer);

    await until("two subscribers", 30, async () => {
      const { topics } = await call("p2p_v1_status");
      return topics.find(({ topic, subscribers }) => topic === "tasks" && subscribers === WORKERS.length);
    });
  },

  async judge({ api }) {
    const referee = keyOf("Eve");
    const verdicts = [
      [keyOf("Charlie").address, "TaskDone", TASKS],
      [keyOf("Dave").address, "TaskFailed", TASKS],
    ];
    const rootAddress = (await api.query.sudo.key()).toString();
    const record = api.tx.reputation.recordLimited(verdicts);
    await submit(api, api.tx.proxy.proxy(rootAddress, "Referee", api.tx.sudo.sudo(record)), referee);
  },

  // Each other node has the worker's new score in its gossip, where a neutral one gives 1.00.
  async checkScores({ network }) {
    const expected = { honest: { director: 625, points: "5.96" }, careless: { director: 300, points: "0.01" } };
    for (const worker of WORKERS) {
      const peer = await rpc(network, worker, "system_localPeerId");
      for (const observer of ["alice", ...WORKERS].filter((name) => name !== worker)) {
        await until(`the score of ${worker}`, 30, async () => {
          const { gossip } = await rpc(network, observer, "p2p_v1_peer", [peer]);
          assert.deepEqual({ director: gossip.standing.director, points: gossip.application.total.toFixed(2) }, expected[worker]);
          return true;
        });
      }
    }
  },

  async checkRefusals({ api }) {
    const { proxy, reputation, sudo, utility } = api.tx;
    const asReferee = (call) => submit(api, proxy.proxy(keyOf("Alice").address, "Referee", call), keyOf("Eve"));
    const entries = [[keyOf("Dave").address, "AuditFailed", 9]];

    await assert.rejects(asReferee(sudo.sudo(reputation.recordLimited(entries))), /OutcomeNotAllowed/);
    await assert.rejects(asReferee(sudo.sudo(reputation.record(entries))), /CallFiltered/);
    await assert.rejects(asReferee(sudo.sudo(utility.batch([reputation.record(entries)]))), /CallFiltered/);
  },
};

async function run(name, network, [step]) {
  const api = await zombie.connect(network.nodesByName[name].wsUri);
  const call = (method, ...params) => rpc(network, name, method, params);
  try {
    await steps[step]({ api, call, name, network });
  } finally {
    await api.disconnect();
  }
}

module.exports = { run };
