//! What a node is started with: program, options, settings, chain specification and keys.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, LazyLock},
};

use serde_json::Value;
use sp_keyring::Sr25519Keyring;
use tempfile::TempDir;

use super::{Node, free_port, outcome, run_program};

/// The binary under test: `NSN_TEST_PROGRAM`, or else `NSN_NODE`, which `scripts/test.sh` sets. A plain
/// `cargo test` gets the nearest one above the test, whose depth depends on the version of Cargo.
pub(crate) static NODE: LazyLock<String> = LazyLock::new(|| {
    env::var("NSN_TEST_PROGRAM").or_else(|_| env::var("NSN_NODE")).unwrap_or_else(|_| {
        let test = env::current_exe().unwrap();
        let nearest = test.ancestors().map(|dir| dir.join("nsn-node")).find(|path| path.is_file());
        nearest.expect("NSN_NODE has the path of nsn-node").to_str().unwrap().to_owned()
    })
});

/// Whether the binary under test was built for a release, which `NSN_TEST_PROGRAM` is taken to name.
pub(crate) fn is_optimised() -> bool {
    env::var_os("NSN_TEST_PROGRAM").is_some()
}

/// Options of a validator that makes blocks without peers.
pub(crate) const VALIDATOR: [&str; 3] = ["--alice", "--validator", "--force-authoring"];

/// The variant of a built-in chain that has a block every second. Released programs lack it, and
/// `NSN_TEST_PROGRAM` may name one.
pub(crate) fn fast(chain: &str) -> String {
    static EXISTS: LazyLock<bool> = LazyLock::new(|| {
        let config = Command::new(&*NODE).args(["config", "--chain=dev-fast"]).output();
        config.unwrap().status.success()
    });
    if *EXISTS { format!("{chain}-fast") } else { chain.to_owned() }
}

/// Base path, arguments and program of a node.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) base: PathBuf,
    pub(crate) args: Vec<String>,
    pub(crate) program: String,
    /// Command that runs the node, such as [`Disk::enter`]; empty for none.
    pub(crate) runner: Vec<String>,
    /// Temporary folder that contains the base path. It lasts as long as the setup or a node of it.
    pub(crate) folder: Option<Arc<TempDir>>,
}

impl Setup {
    /// A node of the fast dev chain, with its base path in a temporary folder of its own.
    pub(crate) fn dev(args: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let setup = Self::of_chain(&fast("dev"), &folder.path().join("node"), args);
        Self { folder: Some(Arc::new(folder)), ..setup }
    }

    /// The validator of the fast dev chain.
    pub(crate) fn validator(args: &[&str]) -> Self {
        Self::dev(&VALIDATOR).with(args)
    }

    /// A validator that is also the super-node.
    pub(crate) fn origin() -> Self {
        Self::validator(&["--super-node", "--rpc-methods=unsafe"])
    }

    /// A node of the fast local chain, without an overlay.
    pub(crate) fn local(base: &Path, args: &[&str]) -> Self {
        Self::of_chain(&fast("local"), base, &["--no-overlay"]).with(args)
    }

    /// A node of `chain`, without mDNS, on ports of its own.
    pub(crate) fn of_chain(chain: &str, base: &Path, args: &[&str]) -> Self {
        let overlay = free_port();
        let (base, program) = (base.into(), NODE.clone());
        Self { base, args: Vec::new(), program, runner: Vec::new(), folder: None }
            .with(&["--chain", chain, "--no-mdns", "--no-telemetry", "--rpc-port=0", "--port=0"])
            .with(&["--prometheus-port", &free_port().to_string()])
            .with(&["--overlay-listen-addr", &format!("/ip4/127.0.0.1/udp/{overlay}/quic-v1")])
            .with(&["--overlay-listen-addr", &format!("/ip4/127.0.0.1/tcp/{overlay}")])
            .with(&["--shard-listen-addr", &format!("127.0.0.1:{}", free_port())])
            .with(&["--unsafe-force-node-key-generation"])
            .with(args)
    }

    pub(crate) fn with(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Adds `option` once for each of `values`.
    pub(crate) fn with_each(self, option: &str, values: &[String]) -> Self {
        values.iter().fold(self, |setup, value| setup.with(&[option, value]))
    }

    /// Adds the addresses of `bootnode` in both networks.
    pub(crate) async fn joining(mut self, bootnode: &Node) -> Self {
        self.args.extend(bootnode.bootnode_options().await);
        self
    }

    /// Adds a settings file beside the base path, which must be inside a temporary folder.
    pub(crate) fn with_settings(self, text: &str) -> Self {
        let file = self.write_settings(text);
        self.with(&["--nsn-config", file.to_str().unwrap()])
    }

    /// Replaces the text of the settings file. Returns its path.
    pub(crate) fn write_settings(&self, text: &str) -> PathBuf {
        let file = self.base.with_extension("toml");
        fs::write(&file, text).unwrap();
        file
    }

    /// The first value of an option that has the form `--name value`.
    pub(crate) fn value(&mut self, option: &str) -> &mut String {
        self.args.iter_mut().skip_while(|arg| *arg != option).nth(1).unwrap()
    }

    /// The command that runs this node.
    pub(crate) fn command(&self) -> Command {
        let mut words = self.runner.iter().chain([&self.program]);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).arg("--base-path").arg(&self.base).args(&self.args);
        command.stdin(Stdio::null());
        command
    }
}

/// Setup of a relay that knows only a bootnode.
pub(crate) async fn relay_setup(bootnode: &Node, args: &[&str]) -> Setup {
    Setup::dev(&["--relay"]).with(args).joining(bootnode).await
}

/// Writes the specification that `program` has for `chain` into `dir`, after `edit` has changed its
/// `runtimeGenesis`. Returns the path.
pub(crate) async fn chain_spec(
    dir: &Path,
    program: &str,
    chain: &str,
    edit: impl FnOnce(&mut Value),
) -> String {
    let exported = run_program(program, &["export-chain-spec", "--chain", chain]).await;
    let mut spec = outcome(exported).unwrap();
    edit(&mut spec["genesis"]["runtimeGenesis"]);
    let file = dir.join("chain.json");
    fs::write(&file, spec.to_string()).unwrap();
    file.display().to_string()
}

/// Writes the key file of one of the well-known accounts into `dir`.
pub(crate) fn key_file(dir: &Path, account: Sr25519Keyring) -> PathBuf {
    let file = dir.join(format!("{account}.key"));
    fs::write(&file, format!("//{}", <&str>::from(account))).unwrap();
    file
}
