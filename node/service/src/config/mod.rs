//! Settings of the overlay and the video relay. The command line overrides the file given with `--nsn-config`,
//! which overrides the defaults.

mod args;
pub mod audit;
mod chain;
pub mod describe;
pub mod directory;
mod explain;
mod file;
pub(crate) mod limits;
pub(crate) mod live;
mod mesh;
mod parse;
pub(crate) mod reload;
pub(crate) mod retired;
mod schema;

use std::{fmt::Display, fs, path::Path, time::Duration};

use nsn_base::region::Region;
use nsn_overlay::extension::has_mdns;
use nsn_relay::Misbehaviour;
use sc_service::{ChainType, Configuration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{args::Args, chain::ChainDefaults, parse::parse_fault};
pub use nsn_overlay::{
    ServiceFailure,
    extension::{PanicInjection, STUN_PROPERTY},
};
pub use nsn_primitives::parse_size;

use self::{file::SettingsFile, limits::ExplicitKeys};

/// Settings of the overlay and the video relay.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Whether this node is a super-node, which stores published content permanently and serves it.
    /// Default: false.
    #[schemars(extend("operator" = true))]
    pub super_node: bool,
    /// Whether this node is a relay, which caches content and serves it to viewers. Default: false.
    #[schemars(extend("operator" = true))]
    pub relay: bool,
    /// Whether this node stays out of the overlay. Excludes `relay` and `super_node`, which need
    /// its directory. Default: false.
    #[schemars(extend("operator" = true))]
    pub no_overlay: bool,
    /// Region of this node: 1 to 32 characters of `a-z`, `0-9` and `-`. Default: none; a relay then
    /// uses the region of the nearest super-node.
    #[schemars(with = "Option<String>")]
    #[schemars(extend("operator" = true))]
    pub region: Option<Region>,
    /// What to do when an off-chain service fails: `degrade` restarts the service and
    /// keeps the node running, `exit` stops the node. Default: `degrade`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub service_failure: ServiceFailure,
    /// Number of threads for the off-chain services, at least 1. Where they compete with
    /// the chain for a core, the chain gets three quarters of it. Default: half of the cores on a
    /// validator, all of them on other nodes, and at least 2.
    #[schemars(extend("follows_machine" = true))]
    pub service_threads: usize,
    /// Maximum time that the services may take to shut down. The shutdown of the whole process is
    /// limited to 60 s. Default: 20 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub drain_limit: Duration,
    /// Interval at which one of the contents stored by this node is announced again, each in turn,
    /// for nodes that have joined since; at least 1 s. Default: 10 min; at most 10 s on dev and
    /// local chains.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub announce_every: Duration,
    /// Interval at which each bound node is asked for its state, for `nsn-node network status`; 0 s asks
    /// partners only. At most one node is asked each second, so a larger network takes longer.
    /// Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub survey_every: Duration,
    /// Audits, in which validators check the nodes that serve shards.
    pub audit: audit::Config,
    /// Searching the directory for the sources of a shard.
    pub directory: directory::Config,
    /// The overlay: peer-to-peer network for gossip, the directory and shard streams.
    pub overlay: nsn_p2p::Config,
    /// Storing, caching and serving shards.
    pub shards: nsn_relay::Config,
    /// The HTTP front, which serves content to browsers and players.
    pub http: nsn_http::Config,
}

impl Default for Settings {
    fn default() -> Self {
        let nsn_overlay::Settings {
            no_overlay,
            service_failure,
            service_threads,
            drain_limit,
            overlay,
            ..
        } = nsn_overlay::Settings::default();
        Self {
            super_node: false,
            relay: false,
            no_overlay,
            region: None,
            service_failure,
            service_threads,
            drain_limit,
            announce_every: Duration::from_secs(600),
            survey_every: Duration::from_secs(30),
            audit: audit::Config::default(),
            directory: directory::Config::default(),
            overlay,
            shards: nsn_relay::Config::default(),
            http: nsn_http::Config::default(),
        }
    }
}

/// Creates the data directory `folder` if it is missing, and checks that files can be created in
/// it. The error of the chain's database would not name the directory.
///
/// # Errors
/// If they cannot.
pub fn ensure_data_dir(folder: &Path) -> Result<(), Error> {
    let created = fs::create_dir_all(folder).and_then(|()| tempfile::tempfile_in(folder));
    created.map(drop).map_err(|error| {
        let cure = "choose a writable one with --base-path";
        Error(format!("cannot use the data directory {}: {error}; {cure}", folder.display()))
    })
}

/// Why the settings cannot be used, in one line that states what to change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    /// The settings cannot be written as TOML or JSON.
    fn print(error: impl Display) -> Self {
        Self(format!("cannot print the settings: {error}"))
    }

    /// A value in `table` is out of range.
    fn in_table(table: &str, error: impl Display) -> Self {
        Self(format!("[{table}] {error}"))
    }
}

impl From<Error> for sc_service::Error {
    fn from(error: Error) -> Self {
        Self::Application(Box::new(error))
    }
}

/// Maximum of [`Settings::announce_every`] on test chains. Less than half an audit window there.
const TEST_ANNOUNCE_EVERY: Duration = Duration::from_secs(10);

/// The settings in effect, and the test options of the command line.
#[derive(Clone, Debug)]
pub struct EffectiveSettings {
    /// Settings from the command line, the file and the defaults. Limits that are not set have their
    /// fixed defaults here, and are adapted to the machine when the services start.
    pub settings: Settings,
    /// The service that panics (`--test-panic`).
    pub fault: Option<PanicInjection>,
    /// The fault of `--test-withhold` or `--test-corrupt`.
    pub misbehaviour: Option<Misbehaviour>,
    /// The options from which they follow, to read the file again.
    pub(crate) args: Args,
    /// The settings that the file names.
    pub(crate) keys: ExplicitKeys,
}

impl EffectiveSettings {
    /// Merges the settings and checks them. The command line overrides the file, which overrides
    /// the defaults.
    ///
    /// # Errors
    /// If the file cannot be read, a value is out of range, or two settings contradict each other.
    pub fn resolve(args: &Args) -> Result<Self, Error> {
        let SettingsFile { mut settings, keys } = match &args.nsn_config {
            None => SettingsFile::default(),
            Some(path) => {
                let mut file = file::read(path)?;
                file.settings.resolve_relative_paths(path);
                file
            }
        };
        settings.super_node |= args.super_node;
        settings.relay |= args.relay;
        settings.no_overlay |= args.no_overlay;
        replace(&mut settings.overlay.listen, &args.overlay_listen_addr);
        replace(&mut settings.overlay.public_addrs, &args.overlay_public_addr);
        replace(&mut settings.overlay.bootstrap.bootnodes, &args.overlay_bootnodes);
        settings.shards.server.listen_addr =
            args.shard_listen_addr.unwrap_or(settings.shards.server.listen_addr);
        settings.shards.cache.capacity =
            args.relay_cache_size.unwrap_or(settings.shards.cache.capacity);
        let http = &mut settings.http;
        http.listen_addr = args.http_listen_addr.or(http.listen_addr);
        http.https_listen_addr = args.https_listen_addr.or(http.https_listen_addr);
        settings.region = args.region.clone().or(settings.region);
        settings.service_failure = args.service_failure.unwrap_or(settings.service_failure);
        mesh::raise_defaults(&mut settings, &keys);
        settings.check()?;
        let misbehaviour = match args {
            Args { test_withhold: true, .. } => Some(Misbehaviour::Withhold),
            Args { test_corrupt: true, .. } => Some(Misbehaviour::Corrupt),
            _ => None,
        };
        Ok(Self {
            settings,
            fault: args.test_panic.clone(),
            misbehaviour,
            args: args.clone(),
            keys,
        })
    }

    /// Keeps a limit, such as `shards.server.max_connections`, from following the machine. Needed only
    /// for one that has its fixed default, since any other value in [`Self::settings`] counts as set.
    pub fn keep_limit(&mut self, path: &str) {
        self.keys.0.insert(path.to_owned());
    }

    /// The settings that the operator or the host has set.
    pub(crate) fn explicit_keys(&self) -> ExplicitKeys {
        self.keys.clone().with_changes(&self.settings)
    }

    /// Adjusts the settings to the chain, and checks them.
    ///
    /// On development and local chains all nodes may run on one machine, so any address counts as
    /// reachable and the connections per source are not limited. Content is announced more often,
    /// since audit windows are short there. On development chains, nodes also find each other by
    /// mDNS if `mdns` is true.
    ///
    /// # Errors
    /// If a setting is invalid on this chain, or a test option is used on a public chain.
    pub fn for_chain(mut self, chain: ChainDefaults, mdns: bool) -> Result<Self, Error> {
        chain.overlay.apply(&mut self.settings.overlay, mdns);
        let is_test_chain = chain.overlay.is_test_chain();
        if is_test_chain {
            // Several nodes on one machine are common here, and find each other without fixed ports.
            self.settings.shards.server.free_port_if_taken =
                self.settings.shards.server.listen_addr
                    == nsn_relay::Config::default().server.listen_addr;
            self.settings.shards.server.connections_per_second_per_source = 0;
            self.settings.shards.server.connections_per_source = 0;
            self.settings.announce_every = self.settings.announce_every.min(TEST_ANNOUNCE_EVERY);
        }
        let test_options = [
            ("--test-panic", self.fault.is_some()),
            ("--test-withhold", self.misbehaviour == Some(Misbehaviour::Withhold)),
            ("--test-corrupt", self.misbehaviour == Some(Misbehaviour::Corrupt)),
        ];
        if let Some((flag, _)) =
            test_options.into_iter().find(|(_, is_used)| *is_used && !is_test_chain)
        {
            return Err(Error(format!("{flag} works on development and local chains only")));
        }

        // A host may have changed a size since the file was read.
        mesh::raise_defaults(&mut self.settings, &self.keys);
        self.settings.overlay.validate().map_err(|error| Error::in_table("overlay", error))?;
        Ok(self)
    }

    /// Like [`Self::for_chain`], for the chain of a node. [`prepare`](crate::prepare) does this too.
    ///
    /// # Errors
    /// As for [`Self::for_chain`].
    pub fn for_node(self, config: &Configuration) -> Result<Self, Error> {
        let chain = ChainDefaults::of(&*config.chain_spec)?;
        if self.settings.http.upload.is_enabled()
            && config.role.is_authority()
            && chain.overlay.kind != ChainType::Development
        {
            return Err(Error("a validator takes no uploads, since they could make it miss blocks: set http.upload.room on another super-node".into()));
        }
        self.for_chain(chain, has_mdns(config))
    }

    /// The settings as TOML, with their descriptions as comments. Expert settings are left out
    /// while they have their defaults, unless `all` is true.
    ///
    /// # Errors
    /// Never for settings that were resolved.
    pub fn to_toml(&self, all: bool) -> Result<String, Error> {
        describe::to_toml_with(&self.settings, all, &self.keys)
    }

    /// The settings as JSON.
    ///
    /// # Errors
    /// Never for settings that were resolved.
    pub fn to_json(&self) -> Result<String, Error> {
        let mut json = serde_json::to_value(&self.settings).map_err(Error::print)?;
        retired::add_settings(&mut json);
        Ok(json.to_string())
    }
}

impl Settings {
    /// Those that the overlay takes.
    pub(crate) fn of_overlay(&self) -> nsn_overlay::Settings {
        let mut settings = nsn_overlay::Settings::default();
        settings.no_overlay = self.no_overlay;
        settings.service_failure = self.service_failure;
        settings.service_threads = self.service_threads;
        settings.drain_limit = self.drain_limit;
        settings.overlay = nsn_p2p::Config { has_origin: self.super_node, ..self.overlay.clone() };
        settings
    }

    /// Resolves relative paths against the directory of the settings file, not the working
    /// directory. The result is absolute, since the printed settings may be saved elsewhere.
    fn resolve_relative_paths(&mut self, file: &Path) {
        let Some(folder) = file.parent() else { return };
        let http = &mut self.http;
        let paths = [
            &mut self.overlay.nat.turn.credentials,
            &mut http.certificate,
            &mut http.key,
            &mut http.acme.server_ca,
        ];
        for path in paths.into_iter().flatten() {
            // `join` returns an absolute path unchanged.
            let joined = folder.join(&*path);
            *path = std::path::absolute(&joined).unwrap_or(joined);
        }
    }

    fn check_uploads(&self) -> Result<(), Error> {
        let upload = &self.http.upload;
        let has_use = self.super_node || (self.relay && !upload.accounts.is_empty());
        if upload.is_enabled() && !(has_use && self.http.enabled) {
            return Err(Error("http.upload.room needs a super-node with its HTTP front (--super-node), or a relay with http.upload.accounts".into()));
        }

        for text in upload.accounts.iter().filter(|it| *it != nsn_upload::Config::ALL_ACCOUNTS) {
            let invalid =
                |error| Error::in_table("http", format!("{text:?} in upload.accounts: {error}"));
            nsn_primitives::parse_account(text).map_err(invalid)?;
        }
        Ok(())
    }

    /// The accounts of `http.partners`.
    pub(crate) fn partner_accounts(&self) -> Result<Option<Vec<nsn_primitives::AccountId>>, Error> {
        let parse = |text: &String| {
            let invalid = |error| Error::in_table("http", format!("{text:?} in partners: {error}"));
            nsn_primitives::parse_account(text).map_err(invalid)
        };
        self.http.partners.as_ref().map(|all| all.iter().map(parse).collect()).transpose()
    }

    fn check(&self) -> Result<(), Error> {
        let invalid = |text: String| Err(Error(text));
        if self.no_overlay && (self.super_node || self.relay) {
            return invalid(
                "no_overlay cannot be combined with super_node or relay, which need the overlay's directory: remove one of them"
                    .into(),
            );
        }
        self.check_uploads()?;
        if self.service_threads == 0 {
            return invalid("service_threads must be at least 1".into());
        }
        if self.announce_every < Duration::from_secs(1) {
            return invalid("announce_every must be at least 1s".into());
        }
        self.audit.validate().map_err(|error| Error::in_table("audit", error))?;
        self.directory.validate().map_err(|error| Error::in_table("directory", error))?;
        self.shards.validate().map_err(|error| Error::in_table("shards", error))?;
        self.partner_accounts()?;
        self.http.validate().map_err(|error| Error::in_table("http", error))
    }
}

/// Replaces the whole list of a setting by that of the command line, unless the latter is empty.
fn replace<T: Clone>(setting: &mut Vec<T>, arguments: &[T]) {
    if !arguments.is_empty() {
        *setting = arguments.to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn with_file(text: &str, args: Args) -> Result<EffectiveSettings, Error> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("nsn.toml");
        fs::write(&path, text).unwrap();
        EffectiveSettings::resolve(&Args { nsn_config: Some(path), ..args })
    }

    #[test]
    fn command_line_over_file_over_defaults() {
        let file =
            "relay = true\nregion = \"eu-west\"\n[shards.server]\nlisten_addr = \"127.0.0.1:1\"\n";
        let effective = with_file(
            file,
            Args { region: "asia".parse().ok(), super_node: true, ..Default::default() },
        )
        .unwrap();
        let settings = effective.settings;
        assert!(settings.relay && settings.super_node);
        assert_eq!(settings.region.as_ref().map(Region::as_str), Some("asia"));
        assert_eq!(settings.shards.server.listen_addr.to_string(), "127.0.0.1:1");
        assert_eq!(settings.drain_limit, Duration::from_secs(20));
    }

    #[test]
    fn printed_config_is_a_valid_settings_file() {
        let effective =
            EffectiveSettings::resolve(&Args { region: "eu".parse().ok(), ..Default::default() })
                .unwrap();
        for all in [false, true] {
            let text = effective.to_toml(all).unwrap();
            let again = with_file(&text, Args::default()).unwrap();
            assert_eq!(again.to_json().unwrap(), effective.to_json().unwrap());
        }
    }

    #[test]
    fn expert_limit_is_printed_only_if_it_is_set() {
        let effective = with_file("shards.live.waiting = 8192", Args::default()).unwrap();
        let text = effective.to_toml(false).unwrap();
        assert!(text.contains("\nwaiting = 8192\n") && !text.contains("\nviewer_table"), "{text}");
    }

    #[test]
    fn settings_error_names_the_file_in_one_line() {
        let text = with_file("relai = true\n", Args::default()).unwrap_err().to_string();
        assert!(text.contains("nsn.toml: line 1") && text.contains("`relay`"), "{text}");
        assert_eq!(text.lines().count(), 1, "{text}");
    }

    #[test]
    fn credentials_are_named_but_not_printed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, secret) = (dir.path().join("nsn.toml"), dir.path().join("secret"));
        fs::write(&secret, "name of a user\npassword of a user\n").unwrap();
        let servers = "['turn:turn.example?transport=tcp']";
        let text = format!("[overlay.nat.turn]\nservers = {servers}\ncredentials = 'secret'\n");
        fs::write(&path, text).unwrap();
        let args = Args { nsn_config: Some(path), ..Args::default() };
        let effective = EffectiveSettings::resolve(&args).unwrap();
        for printed in [effective.to_toml(false).unwrap(), effective.to_json().unwrap()] {
            assert!(printed.contains("turn:turn.example:3478?transport=tcp"), "{printed}");
            assert!(printed.contains(secret.to_str().unwrap()), "{printed}");
            assert!(!printed.contains("of a user"), "{printed}");
        }
    }

    #[test]
    fn relative_paths_start_at_the_settings_file() {
        let mut settings = Settings::default();
        settings.overlay.nat.turn.credentials = Some("secret".into());
        settings.http.key = Some("secret".into());
        settings.http.certificate = Some("/etc/chain.pem".into());
        settings.resolve_relative_paths(Path::new("conf/nsn.toml"));
        for path in [settings.overlay.nat.turn.credentials, settings.http.key] {
            let path = path.unwrap();
            assert!(path.is_absolute() && path.ends_with("conf/secret"), "{}", path.display());
        }
        assert_eq!(settings.http.certificate, Some("/etc/chain.pem".into()));
    }

    #[test]
    fn invalid_settings_are_refused() {
        let error = with_file("no_overlay = true\nrelay = true\n", Args::default()).unwrap_err();
        assert!(error.0.starts_with("no_overlay cannot be combined"), "{error}");
        with_file("region = \"Europe!\"\n", Args::default()).unwrap_err();
        with_file("service_threads = 0\n", Args::default()).unwrap_err();
        with_file("announce_every = \"1ms\"\n", Args::default()).unwrap_err();
        with_file("[audit]\nprobes = 16\n", Args::default()).unwrap_err();
    }

    #[test]
    fn private_public_addresses_are_for_test_chains_only() {
        let args = Args {
            overlay_public_addr: vec!["/ip4/10.0.0.1/tcp/9000".parse().unwrap()],
            ..Default::default()
        };
        let resolved = || EffectiveSettings::resolve(&args).unwrap();
        let local = resolved().for_chain(ChainType::Local.into(), true).unwrap();
        assert!(!local.settings.overlay.bootstrap.mdns);
        let error = resolved().for_chain(ChainType::Live.into(), true).unwrap_err().to_string();
        assert!(error.contains("10.0.0.1"), "{error}");
        let dev = resolved().for_chain(ChainType::Development.into(), true).unwrap();
        assert!(dev.settings.overlay.bootstrap.mdns);
        let without_mdns = resolved().for_chain(ChainType::Development.into(), false).unwrap();
        assert!(!without_mdns.settings.overlay.bootstrap.mdns);
    }

    #[test]
    fn test_options_are_for_test_chains_only() {
        let fault = parse_fault("relay=1").unwrap();
        let panic_args = Args { test_panic: Some(fault), ..Default::default() };
        let withhold_args = Args { test_withhold: true, ..Default::default() };
        let corrupt_args = Args { test_corrupt: true, ..Default::default() };
        for (flag, args) in [
            ("--test-panic", panic_args),
            ("--test-withhold", withhold_args),
            ("--test-corrupt", corrupt_args),
        ] {
            let resolved = || EffectiveSettings::resolve(&args).unwrap();
            let error = resolved().for_chain(ChainType::Live.into(), true).unwrap_err().to_string();
            assert!(error.starts_with(flag), "{error}");
            for kind in [ChainType::Development, ChainType::Local] {
                let effective = resolved().for_chain(kind.into(), true).unwrap();
                assert_eq!(effective.misbehaviour.is_none(), flag == "--test-panic");
                assert_eq!(effective.fault.is_some(), flag == "--test-panic");
            }
        }
        assert!(EffectiveSettings::resolve(&Args::default()).unwrap().misbehaviour.is_none());
    }
}
