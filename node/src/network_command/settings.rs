//! The settings that `network found` and `network join` write. Other settings and comments stay.

use std::{
    fmt,
    net::IpAddr,
    path::{self, PathBuf},
    str::FromStr,
};

use clap::Args;
use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_base::{
    AddressPolicy,
    address::{ip_of, peer_of},
    region::Region,
};
use nsn_client::{Error, network::Roles, parse_account, parse_size};
use nsn_runtime::AccountId;
use toml_edit::{Array, DocumentMut, Item, Table, Value};

/// The setting with the overlay's boot nodes, and the number up to which `join` adds to them.
const BOOTNODES: &str = "overlay.bootstrap.bootnodes";
const MAX_BOOTNODES: usize = 48;

/// The setting with the overlay's public addresses, and how those with the default ports end.
const PUBLIC_ADDRS: &str = "overlay.public_addrs";
const OVERLAY_PORTS: [&str; 2] = ["/udp/9000/quic-v1", "/tcp/9000"];

/// The setting with the disk space for unfinished uploads.
pub(super) const UPLOAD_SPACE: &str = "http.upload.room";

/// Minimum of `--uploads` in bytes. A smaller number probably lacks its unit.
const MIN_UPLOAD_SPACE: u64 = 1 << 20;

/// Options that become settings.
#[derive(Debug, Args)]
pub(super) struct SettingsArgs {
    /// Public IP address or domain name of this machine. Without --certificate, the node gets a
    /// certificate from Let's Encrypt, and you accept their terms.
    #[arg(long)]
    pub(super) host: Host,

    /// Region of this machine, a name that the network's operators choose, such as eu.
    #[arg(long, value_name = "NAME")]
    region: Region,

    /// Use this account's relays for failover, in addition to your own. Name only operators that
    /// you trust with your viewers. Can be repeated.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_account)]
    partner: Vec<AccountId>,

    /// PEM file with the certificate chain for HTTPS, which the node's user can read.
    #[arg(long, value_name = "FILE", requires = "certificate_key")]
    certificate: Option<PathBuf>,

    /// PEM file with the certificate's private key.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    certificate_key: Option<PathBuf>,
}

/// How other machines reach this one.
#[derive(Clone, Debug)]
pub(super) enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    pub(super) fn multiaddr(&self) -> Multiaddr {
        match self {
            Self::Ip(ip) => (*ip).into(),
            Self::Name(name) => Protocol::Dns(name.into()).into(),
        }
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(ip) = text.trim_matches(['[', ']']).parse() {
            return Ok(Self::Ip(ip));
        }
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
        };
        let has_domain =
            text.rsplit_once('.').is_some_and(|(_, last)| last.starts_with(char::is_alphabetic));
        match has_domain && text.split('.').all(is_label) {
            true => Ok(Self::Name(text.to_ascii_lowercase())),
            false => Err("give an IP address or a domain name, without https:// and a port"),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(out),
            Self::Name(name) => name.fmt(out),
        }
    }
}

impl SettingsArgs {
    /// Finds mistakes before anything is written or paid. `is_local`: whether the chain uses private addresses.
    pub(super) fn check(&self, is_local: bool) -> Result<(), Error> {
        for file in self.certificate.iter().chain(&self.certificate_key) {
            file.metadata()
                .map_err(|source| Error::File { path: file.display().to_string(), source })?;
        }
        match self.host {
            Host::Ip(ip) if !is_local && !AddressPolicy::Global.allows_ip(ip) => {
                Err(Error::Argument(format!(
                    "--host {ip} is no public address: name the one that other machines reach; only a network founded with --local uses private ones"
                )))
            }
            _ => Ok(()),
        }
    }

    /// The text of a settings file with these settings. `name` is that of the network.
    pub(super) fn apply(&self, text: &str, roles: Roles, name: &str) -> Result<String, Error> {
        let mut file = SettingsFile::parse(text)?;
        file.set("relay", roles.is_relay());
        // Never turned off: the chain would still expect its films.
        if roles.is_super_node() {
            file.set("super_node", true);
        }
        file.set("region", self.region.as_str());

        // The first node has no peer that could prove its address.
        if matches!(self.host, Host::Ip(_)) || !file.has_other_public_ports() {
            let host = self.host.multiaddr();
            file.set(
                PUBLIC_ADDRS,
                Array::from_iter(OVERLAY_PORTS.map(|port| format!("{host}{port}"))),
            );
        }

        if !roles.serves_video() {
            return Ok(file.0.to_string());
        }

        file.set_default("http.name", name);
        file.set("http.json_rpc", true);
        file.set_default("http.partners", Array::new());
        if !self.partner.is_empty() {
            file.set(
                "http.partners",
                Array::from_iter(self.partner.iter().map(ToString::to_string)),
            );
        }
        if let Some(bytes) = roles.uploads {
            file.set(UPLOAD_SPACE, i64::try_from(bytes).unwrap_or(i64::MAX));
            // A gateway takes only films that are paid for, and a dApp cannot list its users in advance.
            file.set_default("http.upload.accounts", Array::from_iter(["*"]));
        }
        if !file.has("http.public_url") {
            self.add_https(&mut file)?;
        }
        Ok(file.0.to_string())
    }

    fn add_https(&self, file: &mut SettingsFile) -> Result<(), Error> {
        let any = if nsn_base::host::has_ipv6() { "[::]:443" } else { "0.0.0.0:443" };
        file.set_default("http.https_listen_addr", any);

        if let Some((certificate, key)) =
            self.certificate.as_ref().zip(self.certificate_key.as_ref())
        {
            file.set("http.certificate", path::absolute(certificate)?.display().to_string());
            file.set("http.key", path::absolute(key)?.display().to_string());
            file.set("http.acme.names", Array::new());
        } else if !file.has("http.certificate") {
            file.set("http.acme.names", Array::from_iter([self.host.to_string()]));
        }

        // A certificate file may have a wildcard, or the names of other machines.
        if file.has("http.certificate") || file.has("http.host") {
            file.set("http.host", self.host.to_string());
        }
        Ok(())
    }
}

pub(super) fn parse_upload_space(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        ..MIN_UPLOAD_SPACE => {
            Err("give at least 1MiB, and twice the size of the largest file".into())
        }
        bytes => Ok(bytes),
    }
}

/// Whether the text of a settings file enables uploads.
pub(super) fn takes_uploads(text: &str) -> Result<bool, Error> {
    let file = SettingsFile::parse(text)?;
    let bytes = file.get(UPLOAD_SPACE).and_then(|item| match item.as_str() {
        Some(size) => parse_size(size).ok(),
        None => item.as_integer()?.try_into().ok(),
    });
    Ok(bytes.is_some_and(|bytes| bytes > 0))
}

/// The text of a settings file with further boot nodes of the overlay. Another machine has named them, and the node
/// trusts its settings, so only IP addresses that the chain permits are taken.
pub(super) fn add_bootnodes(text: &str, named: &[String], is_local: bool) -> Result<String, Error> {
    let policy = if is_local { AddressPolicy::Any } else { AddressPolicy::Global };
    let is_usable =
        |addr: &Multiaddr| policy.allows(addr) && ip_of(addr).is_some() && peer_of(addr).is_some();
    let mut file = SettingsFile::parse(text)?;
    let mut listed = file.get(BOOTNODES).and_then(Item::as_array).cloned().unwrap_or_default();

    for addr in named.iter().filter(|addr| addr.parse().is_ok_and(|addr| is_usable(&addr))) {
        if listed.len() < MAX_BOOTNODES && listed.iter().all(|known| known.as_str() != Some(addr)) {
            listed.push_formatted(Value::from(addr).decorated("\n    ", ""));
            file.set(BOOTNODES, listed.clone());
        }
    }
    Ok(file.0.to_string())
}

/// A settings file. Paths are keys joined by dots.
struct SettingsFile(DocumentMut);

impl SettingsFile {
    fn parse(text: &str) -> Result<Self, Error> {
        // Comments at the end of a file would move below a new table, so the tables are added as text.
        let mut text = text.to_owned();
        for table in ["overlay", "http"] {
            if text.parse::<DocumentMut>().is_ok_and(|file| !file.contains_key(table)) {
                text += &format!("\n[{table}]\n");
            }
        }
        let parsed = text.parse().map_err(|error| Error::Argument(format!("nsn.toml: {error}")))?;
        Ok(Self(parsed))
    }

    fn get(&self, path: &str) -> Option<&Item> {
        path.split('.').try_fold(self.0.as_item(), |item, key| item.get(key))
    }

    fn has(&self, path: &str) -> bool {
        self.get(path).is_some()
    }

    /// Whether the operator has listed a public address with another port than the default.
    fn has_other_public_ports(&self) -> bool {
        let listed = self.get(PUBLIC_ADDRS).and_then(Item::as_array).into_iter().flatten();
        listed
            .filter_map(Value::as_str)
            .any(|addr| !OVERLAY_PORTS.iter().any(|it| addr.ends_with(it)))
    }

    fn set_default(&mut self, path: &str, value: impl Into<Value>) {
        if !self.has(path) {
            self.set(path, value);
        }
    }

    /// Does nothing below a key that is no table; the node refuses such a file.
    fn set(&mut self, path: &str, value: impl Into<Value>) {
        let item = path.split('.').try_fold(self.0.as_item_mut(), |item, key| {
            let empty = match item.is_inline_table() {
                true => toml_edit::value(Table::new().into_inline_table()),
                false => toml_edit::table(),
            };
            Some(item.as_table_like_mut()?.entry(key).or_insert(empty))
        });
        let Some(item) = item else { return };

        let mut value = value.into();
        if let Some(old) = item.as_value() {
            value.decor_mut().clone_from(old.decor());
        }
        *item = Item::Value(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_service::config::Settings;

    const PACKAGED: &str = include_str!("../../../scripts/package/debian/etc/nsn-node/nsn.toml");

    fn apply(text: &str) -> String {
        apply_roles(text, Roles { relay: false, room: Some(1), uploads: None })
    }

    fn apply_roles(text: &str, roles: Roles) -> String {
        let args = SettingsArgs {
            host: "11.1.0.1".parse().unwrap(),
            region: "eu".parse().unwrap(),
            partner: Vec::new(),
            certificate: None,
            certificate_key: None,
        };
        args.apply(text, roles, "club").unwrap()
    }

    #[test]
    fn second_run_changes_nothing() {
        for text in
            ["", PACKAGED, "http = { access_log = true }", "http.acme.email = 'a@b.example'"]
        {
            let once = apply(text);
            assert_eq!(apply(&once), once);

            let Settings { relay, super_node, http, .. } = toml::from_str(&once).unwrap();
            assert!(super_node && !relay && http.json_rpc, "{once}");
            assert_eq!(http.partners, Some(Vec::new()));
            assert_eq!(http.acme.names, ["11.1.0.1"]);
        }
    }

    #[test]
    fn uploads_make_a_super_node_relay_and_gateway() {
        let roles = Roles { relay: false, room: None, uploads: Some(1 << 30) };
        for (text, account) in [("", "*"), (PACKAGED, "*"), ("http.upload.accounts = ['5F']", "5F")]
        {
            let once = apply_roles(text, roles);
            assert_eq!(apply_roles(&once, roles), once);
            assert!(takes_uploads(&once).unwrap() && !takes_uploads(text).unwrap());

            let Settings { relay, super_node, http, .. } = toml::from_str(&once).unwrap();
            assert!(
                relay && super_node && http.json_rpc && http.https_listen_addr.is_some(),
                "{once}"
            );
            assert_eq!(http.upload.room, 1 << 30);
            assert_eq!(http.upload.accounts, [account]);
        }
    }

    #[test]
    fn name_is_stored_beside_a_certificate_file() {
        let args = SettingsArgs {
            host: "three.club.example".parse().unwrap(),
            region: "eu".parse().unwrap(),
            partner: Vec::new(),
            certificate: Some("chain.pem".into()),
            certificate_key: Some("key.pem".into()),
        };
        let host = |text: &str| toml::from_str::<Settings>(text).unwrap().http.host;

        let named =
            args.apply("", Roles { relay: true, room: None, uploads: None }, "club").unwrap();
        assert_eq!(host(&named).unwrap(), "three.club.example");
        assert_eq!(host(&apply(&named)).unwrap(), "11.1.0.1");
        assert_eq!(host(&apply("")), None);
        assert_eq!(host(&apply("http.certificate = 'both.pem'")).unwrap(), "11.1.0.1");
    }

    #[test]
    fn name_becomes_the_public_address_unless_other_ports_are_listed() {
        let public_addrs = |text: &str| -> Vec<String> {
            let args = SettingsArgs {
                host: "one.example".parse().unwrap(),
                region: "eu".parse().unwrap(),
                partner: Vec::new(),
                certificate: None,
                certificate_key: None,
            };
            let edited = args.apply(text, Roles { relay: true, room: None, uploads: None }, "club");
            let settings: Settings = toml::from_str(&edited.unwrap()).unwrap();
            settings.overlay.public_addrs.iter().map(ToString::to_string).collect()
        };

        for text in ["", &apply("")] {
            assert_eq!(
                public_addrs(text),
                ["/dns/one.example/udp/9000/quic-v1", "/dns/one.example/tcp/9000"]
            );
        }
        let own = "/ip4/11.1.0.1/tcp/19000";
        assert_eq!(public_addrs(&format!("overlay.public_addrs = ['{own}']")), [own]);
    }

    #[test]
    fn suggestions_stay_in_their_tables() {
        let edited = apply(PACKAGED).replace("#file", "file").replace("#bytes", "bytes");
        let settings: Settings = toml::from_str(&edited).unwrap();
        assert_eq!(settings.shards.server.bytes_per_second, 100_000_000);
    }

    #[test]
    fn choices_of_the_operator_stay() {
        let own = "[http]\npartners = ['5F'] # a friend\npublic_url = 'https://films.example'\n";
        let edited = apply(own);
        assert!(edited.contains(own) && !edited.contains("acme"), "{edited}");
    }

    #[test]
    fn public_bootnodes_are_added_once() {
        let at = |host| format!("{host}/tcp/9000/p2p/{}", libp2p::PeerId::random());
        let named = ["/ip4/11.2.0.1", "/ip4/10.0.0.1", "/dns/inside.example", "nonsense"].map(at);
        let own = format!("overlay.bootstrap.bootnodes = ['{}']", at("/dns/own.example"));

        for (text, expected) in [("", 1), (PACKAGED, 1), (&own, 2)] {
            let once = apply(&add_bootnodes(text, &named, false).unwrap());
            assert_eq!(add_bootnodes(&once, &named, false).unwrap(), once);
            let settings: Settings =
                toml::from_str(&once.replace("#file", "file").replace("#bytes", "bytes")).unwrap();
            assert_eq!(settings.overlay.bootstrap.bootnodes.len(), expected, "{once}");
        }
    }

    #[test]
    fn host_is_an_address_or_a_name() {
        for text in ["https://a.example", "a.example:443", "11.1.0", "11.1.0.256", "localhost", ""]
        {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
        assert_eq!("[2001:db8::1]".parse::<Host>().unwrap().to_string(), "2001:db8::1");
    }
}
