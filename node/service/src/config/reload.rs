//! Reads the settings again while the node runs.

use sc_service::Configuration;
use serde_json::Value;
use tokio::{signal::unix::Signal, sync::watch};

use super::{
    Args, ChainDefaults, EffectiveSettings, Error, Settings, limits::ExplicitKeys, live,
    schema::Mark,
};

/// Reads the settings again on request.
#[derive(Clone)]
pub(crate) struct Reloader {
    args: Args,
    chain: ChainDefaults,
    /// Whether mDNS is allowed.
    mdns: bool,
    /// The settings in effect.
    running: watch::Sender<Settings>,
    /// The settings that the file named at the start.
    keys: ExplicitKeys,
}

impl Reloader {
    /// `settings` are those of the start. The receiver gets those in effect.
    pub(crate) fn new(
        settings: EffectiveSettings,
        config: &Configuration,
    ) -> Result<(Self, watch::Receiver<Settings>), Error> {
        let EffectiveSettings { settings: running, args, keys, .. } = settings;
        let chain = ChainDefaults::of(&*config.chain_spec)?;
        let mdns = nsn_overlay::extension::has_mdns(config);
        let (running, changes) = watch::channel(running);
        Ok((Self { args, chain, mdns, running, keys }, changes))
    }

    /// Reads the settings again on each `signal`. Never returns.
    pub(crate) async fn run(self, mut signal: Signal) {
        while signal.recv().await.is_some() {
            let args = self.args.clone();
            let chain = self.chain.clone();
            let mdns = self.mdns;
            let read = move || EffectiveSettings::resolve(&args)?.for_chain(chain, mdns);
            match tokio::task::spawn_blocking(read).await {
                Ok(read) => self.update(read),
                // The panic hook has logged the cause.
                Err(_) => continue,
            }
        }
        std::future::pending().await
    }

    fn update(&self, read: Result<EffectiveSettings, Error>) {
        let EffectiveSettings { settings: new, keys, .. } = match read {
            Ok(new) => new,
            Err(error) => {
                tracing::error!(target: "nsn::services", "settings read again on SIGHUP and not changed: {error}");
                return;
            }
        };
        let mut changed = changed_keys(&self.running.borrow(), &new);
        changed.extend(self.keys.differences(&keys));
        changed.sort();
        changed.dedup();

        let (applied, later): (Vec<String>, Vec<String>) =
            changed.into_iter().partition(|key| Mark::Reloadable.is_on(key));
        if applied.is_empty() && later.is_empty() {
            tracing::info!(target: "nsn::services", "settings read again on SIGHUP: nothing has changed");
            return;
        }
        if !applied.is_empty() {
            self.running.send_modify(|running| live::copy(&new, running));
            tracing::info!(target: "nsn::services", "settings changed on SIGHUP: {}", applied.join(", "));
        }
        if !later.is_empty() {
            tracing::warn!(
                target: "nsn::services",
                "changed settings that take effect when the node is restarted: {}",
                later.join(", ")
            );
        }
    }
}

/// Names of the settings that differ, such as `shards.cache.capacity`.
fn changed_keys(old: &Settings, new: &Settings) -> Vec<String> {
    let mut changed = Vec::new();
    // Writing settings as JSON does not fail.
    let [old, new] = [old, new].map(|settings| serde_json::to_value(settings).unwrap_or_default());
    compare("", &old, &new, &mut changed);
    changed
}

fn compare(path: &str, old: &Value, new: &Value, changed: &mut Vec<String>) {
    let (Value::Object(old), Value::Object(new)) = (old, new) else {
        if old != new {
            changed.push(path.to_owned());
        }
        return;
    };
    let added = new.keys().filter(|key| !old.contains_key(*key));
    for key in old.keys().chain(added) {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        let value = |settings: &serde_json::Map<String, Value>| {
            settings.get(key).cloned().unwrap_or_default()
        };
        compare(&path, &value(old), &value(new), changed);
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use super::*;

    #[test]
    fn reload_applies_live_settings_and_keeps_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("nsn.toml");
        let args = Args { nsn_config: Some(file.clone()), ..Args::default() };
        let read = || EffectiveSettings::resolve(&args);
        fs::write(&file, "").unwrap();
        let (running, applied) = watch::channel(read().unwrap().settings);
        let chain = sc_service::ChainType::Live.into();
        let reloader = Reloader {
            args: args.clone(),
            chain,
            mdns: false,
            running,
            keys: ExplicitKeys::default(),
        };

        let text = "[shards]\nserver.bytes_per_second = 5\ncache.capacity = 12345678901\ncache.writers = 1\n\
                    [http]\npartners = []\ntrusted_proxies = ['192.0.2.1']\n";
        fs::write(&file, text).unwrap();
        reloader.update(read());
        let later = changed_keys(&applied.borrow(), &read().unwrap().settings);
        assert_eq!(later, ["shards.cache.writers"], "reported again by the next reload");

        fs::write(&file, "unknown = 1").unwrap();
        reloader.update(read());
        assert_eq!(applied.borrow().shards.server.bytes_per_second, 5);
    }

    #[test]
    fn exactly_the_marked_settings_are_copied() {
        let text = r#"
            overlay.bootstrap.bootnodes = ["/dnsaddr/example.org"]
            [http]
            partners = ["account"]
            trusted_proxies = ["192.0.2.1"]
            upload.accounts = ["account"]
            [shards]
            cache = { capacity = 1, writers = 1 }
            live.accept = ["account"]
            server = { bytes_per_second = 1, bytes_per_second_per_viewer = 1 }
            traffic.monthly_bytes = 1
            traffic.month_begins = 2
            traffic.hours = { from = "01:00", to = "02:00", bytes_per_second = 1 }
        "#;
        let mut copied = Settings::default();
        live::copy(&toml::from_str(text).unwrap(), &mut copied);
        let changed = changed_keys(&Settings::default(), &copied);
        assert_eq!(BTreeSet::from_iter(changed), Mark::Reloadable.paths());
    }
}
