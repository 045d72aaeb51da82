// The stages of reputation.zndsl. Argument: the name of a stage.

const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { randomBytes } = require("node:crypto");
const { readFile, writeFile } = require("node:fs/promises");
const { connect } = require("node:net");
const { promisify } = require("node:util");
const { nsnNode, rpc, rpcUrl, until } = require("./common.js");
const { readMetric } = require("./series.js");

// Blocks of an audit window, of a second each.
const WINDOW = 40;
const ACCOUNTS = { north: "Charlie", south: "Dave", relay: "Eve", liar: "Ferdie" };
const INITIAL_SCORE = 500;

const exec = promisify(execFile);

class Network {
  constructor(info) {
    this.info = info;
    // PeerIds by name, for nodes that no longer answer.
    this.peers = {};
  }

  file(name) {
    return `${this.info.tmpDir}/${name}`;
  }

  rpc(node, method, ...params) {
    return rpc(this.info, node, method, params);
  }

  command(node, ...args) {
    return nsnNode(...args, "--json", "--rpc-url", rpcUrl(this.info, node));
  }

  async signed(node, account, ...args) {
    await writeFile(this.file(`${account}.key`), `//${account}`);
    return this.command(node, ...args, "--key-file", this.file(`${account}.key`));
  }

  // Publishes a film on the storage nodes, as from a laptop.
  async publish(title) {
    await writeFile(this.file(title), randomBytes(3_000_000));
    await this.signed("bob", "Alice", "content", "publish", this.file(title), "--copies=2");
  }

  async film(title) {
    return (await this.rpc("bob", "content_v1_registered")).find((film) => film.title === title).content_id;
  }

  async site(node) {
    return new URL(`http://${(await this.rpc(node, "relay_v1_status")).http.http}`);
  }

  // Watches a film through the honest relay.
  async view(title) {
    const url = `${await this.site("relay")}v1/content/${await this.film(title)}`;
    await exec("curl", ["-sSf", "--retry", "5", "-o", this.file("viewed"), url]);
    assert.ok((await readFile(this.file("viewed"))).equals(await readFile(this.file(title))));
  }

  async score(node) {
    const peer = (this.peers[node] ??= await this.rpc(node, "system_localPeerId"));
    return (await this.rpc("bob", "p2p_v1_reputation", peer)).finalized.peer.scores.seeder;
  }

  async height() {
    return Number((await this.rpc("bob", "chain_getHeader")).number);
  }

  probes(outcome) {
    return readMetric(this.info, "bob", "nsn_audit_probes_total", `outcome=${outcome}`);
  }

  async signal(node, signal) {
    const { stdout } = await exec("pgrep", ["-nf", "--", `--base-path ${this.file(node)}/`]);
    process.kill(Number(stdout), signal);
  }

  // Asserts that probes of the relay have this outcome, and that its score does not fall until their window is tallied.
  async assertHarmless(outcome) {
    const before = await this.probes(outcome);
    let score = await this.score("relay");
    const holds = (condition) => async () => {
      const now = await this.score("relay");
      assert.ok(now >= score, `the relay's score fell from ${score} to ${now}`);
      score = now;
      return condition();
    };

    await wait(`a probe that is ${outcome}`, holds(async () => (await this.probes(outcome)) > before));
    const tallied = (Math.floor((await this.height()) / WINDOW) + 1) * WINDOW + 8;
    await wait("the tally", holds(async () => (await this.height()) > tallied));
  }
}

// Waits for at most five windows until `condition` holds. Unlike `until`, it fails at the first error.
async function wait(what, condition) {
  const result = await until(what, 5 * WINDOW, () => condition().then((holds) => holds || undefined, (error) => error));
  if (result !== true) throw result;
}

const STAGES = {
  async publish(network) {
    const join = async ([node, account]) => {
      await network.signed(node, account, "peer", "bind");
      if (["north", "south"].includes(node)) await network.signed(node, account, "storage", "register", "--room=64GiB");
    };
    await Promise.all(Object.entries(ACCOUNTS).map(join));
    await network.publish("one.mp4");
    await network.publish("two.mp4");
  },

  async serving(network) {
    await network.view("one.mp4");
    // A viewer of the liar would not get past the manifest.
    const { content_id, shards } = await network.command("relay", "content", "show", await network.film("one.mp4"));
    for (const path of [`manifest/${content_id}`, ...shards.map(({ id }) => `shard/${id}`)]) {
      await exec("curl", ["-sSf", "-o", network.file("wrong"), `${await network.site("liar")}v1/${path}`]);
    }

    await wait("a gain of the relay", async () => (await network.score("relay")) > INITIAL_SCORE);
    await wait("a loss of the liar", async () => (await network.score("liar")) < INITIAL_SCORE);
  },

  async full(network) {
    const { hostname, port } = await network.site("relay");
    const viewers = Array.from({ length: 20 }, () => connect(Number(port), hostname).on("error", () => undefined));
    try {
      await network.assertHarmless("busy");
    } finally {
      for (const viewer of viewers) viewer.destroy();
    }
  },

  async evicted(network) {
    await network.rpc("relay", "relay_v1_purge", await network.film("one.mp4"));
    await network.assertHarmless("not_found");
  },

  async denied(network) {
    await network.view("one.mp4");
    await network.rpc("relay", "relay_v1_deny", await network.film("one.mp4"), "a test");
    await network.assertHarmless("not_found");
  },

  async silent(network) {
    const before = await network.score("relay");
    await network.view("two.mp4");
    await wait("a gain of the relay", async () => (await network.score("relay")) > before);

    const best = await network.score("relay");
    await network.signal("relay", "SIGSTOP");
    await wait("a loss of the silent relay", async () => (await network.score("relay")) < best);
    await network.signal("relay", "SIGCONT");
  },

  async killed(network) {
    const active = () => readMetric(network.info, "bob", "nsn_catalogue_storage_nodes");
    assert.equal(await active(), 2);
    await network.signal("south", "SIGKILL");
    const killedIn = Math.floor((await network.height()) / WINDOW);

    await wait("the pause", async () => (await active()) === 1);
    const pausedIn = Math.floor((await network.height()) / WINDOW);
    assert.ok(pausedIn <= killedIn + 4, `killed in window ${killedIn}, paused in ${pausedIn}`);
  },
};

async function run(_node, networkInfo, [stage]) {
  await STAGES[stage](new Network(networkInfo));
}

module.exports = { run };
