"""The steps of the three levels of `scripts/test.sh`: DEFAULT, FULL and LONG. `steps.py` runs them.

A step of the default level judges by states and counts, compiles no Rust, and takes about a minute.
"""

from dataclasses import dataclass

from rights import DISKS, NETWORKS, SANDBOX, Right


@dataclass
class Step:
    """A command. It runs if one of `inputs` has changed, or the program unless `program` is false."""

    name: str
    # Names in braces are replaced by `steps.py`.
    command: str
    inputs: str = ""
    # Options of setup.sh that install what it needs.
    needs: str = ""
    program: bool = True
    # Sources of the program that it does not test. A change of these alone does not make it run.
    untested: str = ""
    # Whether `--fast` runs it.
    fast: bool = False
    # Without one of these, it is skipped.
    rights: tuple[Right, ...] = ()
    # Whether it may compile, which only one step does at a time.
    builds: bool = False
    # Whether it measures speed or must keep real time, so that nothing runs beside it.
    alone: bool = False
    # Whether it begins beside the Rust tests.
    early: bool = False


@dataclass
class Suite:
    """A step that consists of Rust tests. It runs those test programs that have changed."""

    name: str
    # A profile of `.config/nextest.toml`.
    profile: str
    # A filterset of nextest, which applies together with the profile's.
    tests: str
    # Options of setup.sh that install what it needs.
    needs: str = "--tests"
    # Whether it runs the program of the end-to-end tests instead of all others.
    has_nodes: bool = False
    # Whether it includes the tests marked `#[ignore]`.
    has_ignored: bool = False
    # Whether it measures speed, so that nothing runs beside it.
    alone: bool = False


@dataclass
class Level:
    """What a run builds and tests. The longest steps come first, so that all end at about the same time."""

    suites: list[Suite]
    steps: list[Step]
    # Options of `cargo build` that select what the steps run.
    targets: str
    # Options of setup.sh for all of its steps.
    needs: str = ""

    def names(self) -> list[str]:
        return [suite.name for suite in self.suites] + [step.name for step in self.steps]


# Sources of nsn-node, and two parts of them that some steps do not test.
SOURCES = "Cargo.toml Cargo.lock .cargo node :!node/tests :!node/js :!node/example p2p relay pallets runtime"
CHAIN = "pallets runtime"
OVERLAY = "p2p/src p2p/gate p2p/gossip p2p/kad p2p/mapping p2p/nat p2p/turn p2p/testnet"

# Inputs that several steps share.
LAB = "scripts/lab scripts/lab.sh scripts/transcripts.py"
NAT_LAB = f"{LAB} :!scripts/lab/scale"
LINES = f"{NAT_LAB} :!scripts/lab/nat"
FAULTS = f"{LINES} docs/network.md docs/machines.md"
WEB = "relay/web node/js/test/nodes.js scripts/web.sh scripts/media"
LIVE = "relay/web node/js/test/nodes.js scripts/live.sh scripts/media"
API = "scripts/api.sh relay/web/test/released node/tests/released"
DOCUMENTS = "scripts/documents.py scripts/rights.py scripts/transcripts.py"
DAPP_GUIDES = "docs/dapps.md docs/messages.md docs/chat.md docs/referee.md docs/discovery.md docs/indexing.md"
DAPPS = f"node/js docs/examples {DAPP_GUIDES} scripts/clients.sh {DOCUMENTS}"
BOOK = "scripts/book scripts/book.sh scripts/links.py scripts/setup/tools.sh docs/book.toml docs/SUMMARY.md"

# Files that Rust tests read while they run, by package. Those of `include_str!` are in the program.
DATA = {
    "nsn-client": ["scripts/media"],
    "nsn-http": ["scripts/media"],
    "nsn-kad": ["node/tests/released"],
    "nsn-node": ["docs/commands.md", "docs/SUMMARY.md"],
    "nsn-service": ["docs/settings.md", "docs/settings-expert.md", "docs/json-rpc.md", "node/js"],
    "nsn-relay": ["relay/corpus"],
    "nsn-e2e": ["node/js", "node/tests/released", "relay/web/package.json", "relay/web/src"],
}

# Slow Rust tests that are steps of their own, since they depend on far fewer files than their programs do.
FUZZING = "(package(nsn-relay) & test(/^tests::fuzz::/))"
SIMULATION = "(package(nsn-testnet) & test(/^(sim|simulated)::/))"
OVERLAY_FAULTS = "(package(nsn-testnet) & test(/^overlay_(recovers_within|with_short_timers)/))"
# All other Rust tests, without those that assert a speed.
UNTIMED = f"not (group(timed) | {FUZZING} | {SIMULATION} | {OVERLAY_FAULTS})"

# End-to-end tests that are steps of their own in the release test.
VERSIONS = "test(/^versions::|released_programs_follow/)"
PLAYERS = "test(/^players::/)"
LOSSES = "test(film_outlives_half_of)"
UPGRADE = "test(/^storage::(upgrade|releases)::/)"
RENT = "test(twelve_nodes_are_paid)"
LARGE_CATALOGUES = "test(/^storage::(scale|undelivered)::/)"
LONG_CHAINS = "test(/^long_chain::/)"

# Beginning of a command that needs the released programs.
WITH_RELEASED = "NSN_RELEASED=$(scripts/released.sh)"

# Beginning of a command that writes into `$folder`, which is deleted afterwards.
WITH_FOLDER = """folder=$(mktemp -d) && trap 'rm -rf "$folder"' EXIT &&"""

RUST_TESTS = Suite("Rust tests", "default", UNTIMED)
TIMED_TESTS = Suite("timed Rust tests", "timed", "group(timed)", alone=True)

# Steps that all levels have.
COMMON = [
    Step(
        "a split overlay",
        "{ignored} -E 'test(=overlay_with_short_timers_recovers)'",
        "p2p Cargo.lock",
        "--nat",
        program=False,
        rights=(NETWORKS,),
    ),
    Step(
        "npm packages",
        "scripts/typescript.sh",
        "relay/web node/js scripts/typescript.sh scripts/media",
        "--npm --tests",
        program=False,
        fast=True,
    ),
    Step(
        "documents",
        "scripts/documents.py",
        f"README.md docs {DOCUMENTS} scripts/run.sh scripts/media",
        "--tests",
        fast=True,
    ),
    Step("zombienet", "scripts/zombienet.sh main-job", "zombienet scripts/zombienet.sh scripts/media", "--zombienet"),
    Step(
        "scripts",
        "python3 -B -m unittest discover scripts/tests",
        "scripts README.md docs/chat.md docs/referee.md docs/workers.md docs/examples node/example",
        program=False,
        fast=True,
    ),
    Step("released npm packages", "scripts/api.sh npm", f"{API} relay/web node/js", "--npm", program=False),
    Step("linters", "scripts/lint.sh", ". :!*.rs :!*.md", "--lint --npm", program=False),
]
LIVE_STREAM = Step("a live stream", "scripts/live.sh short", LIVE, "--chromium --npm")
LOST_FOUNDER = Step("a lost founder", "scripts/lab.sh line faults.short", FAULTS, "--nat", rights=(NETWORKS,))

CHANGED = Level([Suite("Rust tests", "changed", UNTIMED, needs="")], [], "--tests")

DEFAULT = Level(
    [RUST_TESTS, Suite("real nodes", "nodes", "all()", has_nodes=True)],
    [
        LOST_FOUNDER,
        Step("a dApp", "scripts/clients.sh short", DAPPS, "--npm", fast=True),
        Step("a browser", "scripts/web.sh short", WEB, "--chromium --npm", untested=f"{CHAIN} {OVERLAY}", fast=True),
        Step(
            "an upload worker",
            "scripts/web.sh worker-short",
            WEB,
            "--chromium --npm",
            untested=OVERLAY,
            rights=(SANDBOX,),
        ),
        LIVE_STREAM,
        *COMMON,
        Step(
            "a NAT",
            "scripts/lab.sh nat short",
            NAT_LAB,
            "--nat",
            untested=CHAIN,
            rights=(NETWORKS,),
        ),
        Step(
            "names and a filter",
            "scripts/lab.sh nat names.dnsaddr filters.handshake_only --parallel 2",
            NAT_LAB,
            "--nat",
            untested=CHAIN,
            rights=(NETWORKS,),
        ),
    ],
    "--tests",
)

# The steps of the default level that are missing here are parts of these.
FULL = Level(
    [RUST_TESTS, Suite("end-to-end tests", "e2e", "all()", "--tests --natlab --web", has_nodes=True), TIMED_TESTS],
    [
        Step(
            "upgrade of released chains",
            "scripts/runtime.sh --rehearse",
            "runtime pallets Cargo.lock node/tests/released scripts/runtime.sh scripts/rehearse.py",
            "--tests",
            program=False,
            builds=True,
            early=True,
        ),
        Step(
            "NAT lab",
            "scripts/lab.sh nat row.{nat} nostun turn cold_start rebind doctor --quick --check",
            NAT_LAB,
            "--natlab",
            untested=CHAIN,
            rights=(NETWORKS,),
        ),
        Step(
            "names, filters and routers",
            "scripts/lab.sh nat names filters routers --parallel 3",
            NAT_LAB,
            "--natlab",
            untested=CHAIN,
            rights=(NETWORKS,),
        ),
        Step(
            "a cloud",
            "scripts/lab.sh nat cloud",
            f"{NAT_LAB} docs/network.md",
            "--natlab",
            rights=(NETWORKS,),
        ),
        # Its node has no peers, and its films are not registered.
        Step("browsers", "scripts/web.sh", f"{WEB} docs/https.md", "--web", untested=f"{CHAIN} {OVERLAY}", fast=True),
        Step(
            "package",
            "scripts/package/test.sh $NSN_NODE",
            f"scripts/package scripts/release.sh scripts/monitoring {BOOK}"
            " docs/install.md docs/live.md docs/live-server.md docs/backup.md docs/containers.md docs/upload-worker.md",
            "--package --natlab --web --monitoring",
            rights=(NETWORKS,),
        ),
        Step(
            "alerts and dashboards",
            "scripts/monitoring/test.sh",
            "scripts/monitoring docs/monitoring.md",
            "--monitoring",
        ),
        Step("clients of dApps", "scripts/clients.sh", DAPPS, "--npm", fast=True),
        Step("tools that read blocks", "scripts/clients.sh tools", DAPPS, "--npm --chain-tools", untested=OVERLAY),
        Step("publishing from dApps", "scripts/web.sh publish", WEB, "--web"),
        Step("upload worker", "scripts/web.sh worker", WEB, "--chromium --npm", rights=(SANDBOX,)),
        Step(
            "trial of the worker",
            "scripts/documents.py worker",
            f"docs/upload-worker.md {DOCUMENTS}",
            "--chromium",
            rights=(SANDBOX,),
        ),
        Step(
            "ways to publish",
            "scripts/web.sh ways",
            f"{WEB} docs/reference/ways.md docs/backup.md",
            "--chromium --browsers --nat --npm",
            rights=(NETWORKS, SANDBOX),
            alone=True,
        ),
        Step(
            "generated films",
            "scripts/web.sh films",
            WEB,
            "--chromium --npm",
            untested=f"{CHAIN} {OVERLAY}",
            alone=True,
        ),
        Step("playback", "scripts/web.sh playback", WEB, "--chromium --npm", untested=f"{CHAIN} {OVERLAY}", alone=True),
        Step("live streams", "scripts/live.sh", LIVE, "--web", alone=True),
        Step("HLS and recordings", "scripts/live.sh hls && scripts/live.sh recordings", LIVE, "--web"),
        Step("live qualities", "scripts/live.sh conversion && scripts/live.sh qualities", LIVE, "--web", alone=True),
        Step("qualities in other players", "scripts/live.sh variants", LIVE, "--web", alone=True),
        Step("rewinding", "scripts/live.sh past && scripts/live.sh rewind", LIVE, "--web"),
        Step("a denied recording", "scripts/live.sh denied", LIVE, "--web"),
        Step("shows", "scripts/live.sh shows", f"{LIVE} docs/live.md docs/live-server.md", "--web"),
        Step(
            "nodes at home",
            "scripts/lab.sh nat home --quick --parallel 4",
            NAT_LAB,
            "--natlab",
            untested=CHAIN,
            rights=(NETWORKS,),
        ),
        Step(
            "uplink", "scripts/lab.sh nat uplink --parallel 3", NAT_LAB, "--natlab", untested=CHAIN, rights=(NETWORKS,)
        ),
        Step(
            "lines",
            "scripts/lab.sh line short --quick --check",
            LINES,
            "--natlab --web",
            untested=CHAIN,
            rights=(NETWORKS,),
            alone=True,
        ),
        Step(
            "power failures",
            "scripts/lab.sh scale power --check",
            LAB,
            "--scale",
            untested=CHAIN,
            rights=(NETWORKS, DISKS),
        ),
        Step("redirects", "scripts/lab.sh line link.rules --check", LINES, "--natlab --web", rights=(NETWORKS,)),
        Step(
            "an unattended relay",
            "scripts/lab.sh line disk.cache.errors disk.origin.missing change.stop change.resume"
            " orders.unwritable_key front.nginx --check --parallel 2",
            f"{LINES} docs/cdn.md",
            "--natlab --web",
            untested=CHAIN,
            rights=(NETWORKS, DISKS),
            alone=True,
        ),
        Step(
            "pictures",
            f'{WITH_FOLDER} scripts/pictures.sh "$folder"',
            "relay/web scripts/pictures.sh",
            "--chromium --npm",
            untested=f"{CHAIN} {OVERLAY}",
            rights=(SANDBOX,),
        ),
        Step(
            "layout of pages",
            "scripts/web.sh layout",
            f"{WEB} docs/tutorial.md",
            "--chromium --npm",
            untested=f"{CHAIN} {OVERLAY}",
            fast=True,
        ),
        Step(
            "released web modules",
            "scripts/api.sh modules && scripts/web.sh legacy",
            f"{API} {WEB}",
            "--chromium --browsers --npm",
        ),
        Step("released problems", "scripts/api.sh problems", f"{API} docs/metrics.md scripts/monitoring", "--npm"),
        LOST_FOUNDER,
        LIVE_STREAM,
        *COMMON,
        Step(
            "fuzzing",
            f"{{ignored}} -E '{FUZZING}'",
            "relay/live relay/media relay/shard relay/corpus relay/src/tests/fuzz.rs p2p/base Cargo.lock",
            program=False,
            fast=True,
        ),
        Step(
            "simulation of the directory",
            f"{{ignored}} -E '{SIMULATION}'",
            "p2p/kad p2p/base p2p/testnet/src p2p/testnet/tests/overlay/simulated.rs Cargo.lock",
            program=False,
            fast=True,
            alone=True,
        ),
        Step(
            "faults of the overlay",
            "scripts/overlay-faults.sh",
            "p2p Cargo.lock scripts/overlay-faults.sh",
            "--nat",
            program=False,
            rights=(NETWORKS,),
            builds=True,
            alone=True,
        ),
        Step("a referee", "scripts/zombienet.sh referee", "zombienet scripts/zombienet.sh", "--zombienet"),
        Step("users' messages", "scripts/clients.sh users", DAPPS, "--npm", fast=True),
        Step("a chat", "scripts/clients.sh chat", f"{DAPPS} docs/public-node.md", "--npm --web"),
        Step("a job market", "scripts/clients.sh market", DAPPS, "--npm --nat", rights=(NETWORKS,), alone=True),
        Step("500 accounts", "scripts/clients.sh accounts 30", "node/js", "--npm", alone=True),
        Step("1,000 subscribers", "node node/js/test/subscribers.js 30", "node/js/test", "--npm", alone=True),
        Step("zombienet's guide", "scripts/tests/zombienet_guide.sh", "zombienet docs/metrics.md", "--zombienet"),
        Step(
            "examples in Rust comments",
            "nice -n 19 cargo test --workspace --doc --locked",
            "node/overlay node/service docs/reference/compatibility.md",
            program=False,
            builds=True,
        ),
        Step(
            "the library's manifest",
            "scripts/library.py",
            "Cargo.toml Cargo.lock docs/library.md docs/video-library.md node/example scripts/library.py",
            program=False,
        ),
        Step("book", f'{WITH_FOLDER} scripts/book.sh "$folder"', f"{BOOK} docs *.md", "--book", program=False),
        Step("alert rules", "scripts/monitoring/test.sh --rules", "scripts/monitoring", "--monitoring", program=False),
        Step(
            "self-test of the NAT lab",
            "scripts/lab.sh nat selftest",
            NAT_LAB,
            "--natlab",
            program=False,
            rights=(NETWORKS,),
        ),
    ],
    "--all-targets",
)

# Steps that the release test has beside those of FULL, or instead of one with the same name.
RELEASE = [
    Step("build of released programs", "nice -n 19 scripts/released.sh", builds=True, early=True),
    Step("runtime for a release", "scripts/tests/two_homes.sh", builds=True, early=True),
    Step("rules of the Rust API", "python3 -B -m unittest scripts/tests/rust_api_rules.py", needs="--api"),
    Step("released Rust API", "nice -n 19 scripts/api.sh rust", needs="--api", builds=True, early=True),
    Step("benchmarks of the pallets", "nice -n 19 scripts/benchmark.sh --compile", builds=True, early=True),
    Step(
        "Rust documentation",
        "RUSTDOCFLAGS=-Drustdoc::broken_intra_doc_links nice -n 19 cargo doc --workspace --no-deps --lib --locked",
        builds=True,
        early=True,
    ),
    Step("licences and sources", "nice -n 19 scripts/deny.sh --offline", builds=True, early=True),
    Step("advisories", "nice -n 19 scripts/deny.sh --advisories", builds=True, early=True),
    Step("NAT lab", "scripts/lab.sh nat matrix nostun turn cold_start rebind doctor --check", alone=True),
    Step("nodes at home", "scripts/lab.sh nat home --parallel 4"),
    Step("zombienet", "scripts/zombienet.sh main-job audits relays"),
    Step("example chain", "scripts/zombienet.sh example", builds=True),
    Step("reputation of relays", "scripts/zombienet.sh reputation"),
    Step("earlier versions", f"{WITH_RELEASED} {{ignored}} -E '{VERSIONS}' -j 1", alone=True),
    Step("publishing from dApps", f"{WITH_RELEASED} scripts/web.sh publish"),
    Step("clients of dApps", "scripts/clients.sh --long", builds=True),
    Step("a chat through a released node", f"{WITH_RELEASED} scripts/clients.sh chat"),
    Step("kills with new seeds", "{ignored} -E 'test(killed_node_keeps)' --stress-count 10"),
    Step("package on Debian 13", "scripts/package/test.sh $NSN_NODE --debian-13", rights=(NETWORKS,)),
    Step("browsers", f"{WITH_RELEASED} scripts/web.sh --long", needs="--browsers", alone=True),
    Step("generated films in Chromium", "NSN_FILMS=100 scripts/web.sh films", alone=True),
    Step(
        "generated films in Firefox",
        "NSN_FILMS=20 NSN_BROWSERS=firefox scripts/web.sh films",
        needs="--browsers",
        alone=True,
    ),
    Step("live streams", f"{WITH_RELEASED} scripts/live.sh --long", needs="--browsers", alone=True),
    Step("live delay and viewers", "scripts/live.sh viewers && scripts/live.sh delay {delay}", alone=True),
    Step("live players on bad lines", "scripts/live.sh delay gaps far slow half quality hls", alone=True),
    Step("start of a recording", "scripts/live.sh recording-start", alone=True),
    Step("start of a long stream", "scripts/live.sh rewind-start", alone=True),
    Step("qualities on bad lines", "scripts/live.sh relay-line", alone=True),
    Step("shared uplink", "scripts/lab.sh nat share --check", alone=True),
    Step("lines", f"{WITH_RELEASED} scripts/lab.sh line --check {{lines}}", alone=True),
    Step("faults", f"{WITH_RELEASED} scripts/lab.sh line faults faults.new --check --parallel 3", alone=True),
    Step("faults of the overlay", "scripts/overlay-faults.sh --new 20", builds=True, alone=True),
    Step("a host with the overlay alone", "scripts/library.py --build", builds=True),
    Step("simulated faults", "scripts/simulate.sh faults", builds=True),
    Step("players", f"{{ignored}} -E '{PLAYERS}' -j 1", alone=True),
    Step("long chains", f"{{ignored}} -E '{LONG_CHAINS}' -j 1", alone=True),
    Step("large catalogues", f"{{ignored}} -E '{LARGE_CATALOGUES}' -j 1", alone=True),
    Step("losses of storage nodes", f"{{ignored}} -E '{LOSSES}'", alone=True),
    Step("upgrade of storage nodes", f"{WITH_RELEASED} {{ignored}} -E '{UPGRADE}'", alone=True),
    Step("rent of storage nodes", f"NSN_WINDOWS={{windows}} {{ignored}} -E '{RENT}'", alone=True),
    Step(
        "a large server",
        "scripts/lab.sh scale read write check start isolation viewers small_machine --check {lines}",
        needs="--scale",
        rights=(NETWORKS, DISKS),
        alone=True,
    ),
    Step("changes of quality", "scripts/web.sh adaptation", alone=True),
    Step("benchmarks", "scripts/bench.sh --check", alone=True),
    Step("soak test", "NSN_LOAD=$CARGO_TARGET_DIR/debug/nsn-load scripts/soak.sh --hours {hours}", alone=True),
]

LONG = Level(
    [
        Suite("Rust tests", "default", UNTIMED, has_ignored=True),
        Suite(
            "end-to-end tests",
            "e2e",
            f"not ({VERSIONS} | {PLAYERS} | {LOSSES} | {UPGRADE} | {RENT} | {LONG_CHAINS} | {LARGE_CATALOGUES})",
            has_nodes=True,
            has_ignored=True,
        ),
        TIMED_TESTS,
    ],
    RELEASE + [step for step in FULL.steps if step.name not in {step.name for step in RELEASE}],
    "--all-targets",
    "--tests --natlab --web --npm --monitoring --package --zombienet",
)
