//! Settings of the overlay. The command line overrides the file given with `--nsn-config`, which overrides the defaults.

mod chain;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use libp2p::Multiaddr;
use nsn_base::{input::parse_multiaddr, text_file};
use serde::Deserialize;

pub use self::chain::{ChainDefaults, STUN_PROPERTY, has_mdns};
use crate::supervisor::ServiceFailure;

/// Options of the overlay. An option overrides the same setting in the `--nsn-config` file.
#[derive(Clone, Debug, Default, clap::Args)]
// The default is the name of the type, which a host may use too.
#[group(id = "overlay")]
#[command(next_help_heading = "Overlay")]
#[non_exhaustive]
pub struct Args {
    /// TOML file with the settings of the overlay.
    #[arg(long, value_name = "FILE")]
    pub nsn_config: Option<PathBuf>,

    /// Run only the chain, without the overlay.
    #[arg(long)]
    pub no_overlay: bool,

    /// Listen address of the overlay; can be repeated [default: UDP (QUIC) and TCP port 9000].
    ///
    /// On dev and local chains the default is a free port if 9000 is taken.
    #[arg(long, value_name = "MULTIADDR", value_parser = parse_multiaddr)]
    pub overlay_listen_addr: Vec<Multiaddr>,

    /// Public address of the overlay, if it differs from the listen address; can be repeated.
    #[arg(long, value_name = "MULTIADDR", value_parser = parse_multiaddr)]
    pub overlay_public_addr: Vec<Multiaddr>,

    /// Bootnode of the overlay, with `/p2p/PEER_ID`; can be repeated.
    #[arg(long, value_name = "MULTIADDR", value_parser = parse_multiaddr)]
    pub overlay_bootnodes: Vec<Multiaddr>,
}

/// Settings of the overlay and of its threads. `docs/settings.md` describes them under these names.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Settings {
    /// Whether this node stays out of the overlay.
    pub no_overlay: bool,
    /// What happens to the node when a service fails.
    pub service_failure: ServiceFailure,
    /// Number of threads for the services, at least 1.
    pub service_threads: usize,
    /// Maximum time that the services may take to shut down.
    #[serde(with = "humantime_serde")]
    pub drain_limit: Duration,
    /// Addresses, gossip, the directory and NAT traversal.
    pub overlay: nsn_p2p::Config,
}

impl Default for Settings {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Self {
            no_overlay: false,
            service_failure: ServiceFailure::default(),
            service_threads: (cores / 2).max(2),
            drain_limit: Duration::from_secs(20),
            overlay: nsn_p2p::Config::default(),
        }
    }
}

/// Why the settings cannot be used, and what to change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(String);

impl From<SettingsError> for sc_service::Error {
    fn from(error: SettingsError) -> Self {
        Self::Application(Box::new(error))
    }
}

impl Settings {
    /// Merges the command line, its file and the defaults. [`prepare`](crate::prepare) checks the values.
    ///
    /// # Errors
    /// If the file cannot be read, or has an unknown setting.
    pub fn resolve(args: &Args) -> Result<Self, SettingsError> {
        let mut settings =
            args.nsn_config.as_deref().map(Self::read).transpose()?.unwrap_or_default();
        settings.no_overlay |= args.no_overlay;

        let overlay = &mut settings.overlay;
        for (setting, option) in [
            (&mut overlay.listen, &args.overlay_listen_addr),
            (&mut overlay.public_addrs, &args.overlay_public_addr),
            (&mut overlay.bootstrap.bootnodes, &args.overlay_bootnodes),
        ] {
            if !option.is_empty() {
                setting.clone_from(option);
            }
        }
        Ok(settings)
    }

    fn read(path: &Path) -> Result<Self, SettingsError> {
        let failed = |error: &dyn std::error::Error| {
            SettingsError(format!("--nsn-config {}: {error}", path.display()))
        };
        let bytes = fs::read(path).map_err(|error| failed(&error))?;
        let text = text_file::decode(&bytes).map_err(|error| failed(&error))?;
        let mut settings: Self = toml::from_str(&text).map_err(|error| failed(&error))?;

        if let Some(credentials) = &mut settings.overlay.nat.turn.credentials {
            // A relative path begins at the file's folder.
            *credentials = path.with_file_name("").join(&*credentials);
        }
        Ok(settings)
    }

    pub(crate) fn check(&self) -> Result<(), SettingsError> {
        if self.service_threads == 0 {
            return Err(SettingsError("service_threads must be at least 1".into()));
        }
        self.overlay.validate().map_err(|error| SettingsError(format!("[overlay] {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str, args: Args) -> Result<Settings, SettingsError> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("nsn.toml");
        fs::write(&file, text).unwrap();
        Settings::resolve(&Args { nsn_config: Some(file), ..args })
    }

    #[test]
    fn option_overrides_the_file() {
        let text =
            "drain_limit = '3s'\n[overlay]\nlisten = ['/memory/1']\npublic_addrs = ['/memory/2']";
        let args =
            Args { overlay_listen_addr: vec!["/memory/3".parse().unwrap()], ..Args::default() };
        let Settings { drain_limit, overlay, .. } = resolve(text, args).unwrap();
        assert_eq!(drain_limit, Duration::from_secs(3));
        assert_eq!(
            [overlay.listen[0].to_string(), overlay.public_addrs[0].to_string()],
            ["/memory/3", "/memory/2"]
        );
    }

    #[test]
    fn setting_of_video_is_refused_by_its_name() {
        let error = resolve("super_node = true", Args::default()).unwrap_err();
        assert!(error.to_string().contains("unknown field `super_node`"), "{error}");
    }
}
