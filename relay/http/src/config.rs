//! Settings of the HTTP front.

use crate::{client::forwarded::TrustedProxies, public_url::PublicUrl};
use rustls::pki_types::ServerName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

/// The listen address if none is set. A free port replaces this one if it is taken.
pub const DEFAULT_LISTEN: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 9080);

/// Settings of the HTTP front.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether relays and super-nodes serve content over HTTP. Default: true.
    #[schemars(extend("operator" = true))]
    pub enabled: bool,
    /// Name of the film page, in its header, its feed and the previews of links. Default: "NSN".
    #[schemars(extend("operator" = true))]
    pub name: String,
    /// TCP address for plain HTTP. Overridden by `--http-listen-addr`. Default: 127.0.0.1:9080, or
    /// a free port if that one is taken.
    #[schemars(extend("operator" = true))]
    pub listen_addr: Option<SocketAddr>,
    /// TCP address for HTTPS, such as `[::]:443`. Needs `certificate` and `key`, or `acme`.
    /// Overridden by `--https-listen-addr`. Default: none.
    #[schemars(extend("operator" = true))]
    pub https_listen_addr: Option<SocketAddr>,
    /// PEM file with the certificate chain. It is read again when it changes. Default: none.
    #[schemars(extend("operator" = true))]
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of the certificate. Default: none.
    #[schemars(extend("operator" = true))]
    pub key: Option<PathBuf>,
    /// Domain name or IP address of this node, for a certificate that has a wildcard or also names
    /// other machines. The node announces only this name, and its links begin with it. Ignored if
    /// the certificate is not valid for it. Default: none; the names in the certificate.
    #[schemars(extend("operator" = true))]
    pub host: Option<String>,
    /// Certificates from an ACME server, such as Let's Encrypt.
    pub acme: crate::tls::acme::Config,
    /// Uploads from browsers and other HTTP clients, by invitation.
    pub upload: nsn_upload::Config,
    /// Address at which viewers reach this node through a reverse proxy, such as
    /// `https://example.org/films`. A relay announces it to web pages, shared links begin with it,
    /// and `nsn-node doctor` says if it leads elsewhere. Default: none.
    #[schemars(extend("operator" = true))]
    pub public_url: Option<PublicUrl>,
    /// Addresses of up to 32 accounts for failover: while this node is busy, full or drained, it
    /// sends viewers to their relays. The node's own account is always included, so `[]` selects
    /// only your own relays. Name only operators that you trust, since they see these viewers and
    /// can deceive them. Default: none; viewers are not sent elsewhere.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub partners: Option<Vec<String>>,
    /// URL whose DNS name points to this relay and to others, for failover, such as
    /// `https://films.example`. Shared links begin with this URL. While the relay does not serve,
    /// it closes its HTTPS port, so that players try the next relay. Default: none.
    #[schemars(extend("operator" = true))]
    pub shared_url: Option<PublicUrl>,
    /// Whether the path `/` answers any client's JSON-RPC calls for signing, publishing and joining.
    /// Default: false.
    #[schemars(extend("operator" = true))]
    pub json_rpc: bool,
    /// IP addresses and networks of reverse proxies on other machines or in other containers, such as
    /// `["172.17.0.0/16"]`. The limits of a viewer then apply to the address that the proxy sends in the
    /// header X-Forwarded-For. Proxies on this machine are always trusted. Default: none.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub trusted_proxies: TrustedProxies,
    /// Whether each HTTP request is written to the node's log, at level `info`. Addresses are
    /// shortened to /24 and /48. The access log, `shards.server.access_log`, has the requests of all
    /// protocols. Default: false.
    #[schemars(extend("operator" = true))]
    pub access_log: bool,
    /// Time without requests after which a connection is closed. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub idle_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: true,
            name: "NSN".into(),
            listen_addr: None,
            https_listen_addr: None,
            certificate: None,
            key: None,
            host: None,
            acme: crate::tls::acme::Config::default(),
            upload: nsn_upload::Config::default(),
            public_url: None,
            partners: None,
            shared_url: None,
            json_rpc: false,
            trusted_proxies: TrustedProxies::default(),
            access_log: false,
            idle_timeout: Duration::from_secs(60),
        }
    }
}

impl Config {
    /// Checks that the settings fit together.
    ///
    /// # Errors
    /// States what to change.
    pub fn validate(&self) -> Result<(), String> {
        if self.certificate.is_some() != self.key.is_some() {
            return Err("certificate and key must be set together".into());
        }
        if self.https_listen_addr.is_some() && self.certificate.is_none() && !self.acme.is_enabled()
        {
            return Err(
                "https_listen_addr needs certificate and key, or names in [http.acme]".into()
            );
        }
        if self.certificate.is_some() && self.acme.is_enabled() {
            return Err("set either certificate and key, or [http.acme]".into());
        }
        if self.shared_url.is_some() && self.acme.is_enabled() {
            return Err("shared_url needs certificate and key instead of [http.acme], whose check may reach another relay".into());
        }
        if self.host.as_deref().is_some_and(|host| ServerName::try_from(host).is_err()) {
            return Err(
                "host must be a domain name or an IP address, without https:// and a port".into()
            );
        }
        let partners = self.partners.as_ref().map_or(0, |accounts| accounts.len());
        if partners > crate::MAX_PARTNERS {
            return Err(format!(
                "partners is too long: {partners} accounts, limit {}. Remove some",
                crate::MAX_PARTNERS
            ));
        }
        if !(1..=100).contains(&self.name.trim().chars().count()) {
            return Err("name must have 1 to 100 characters".into());
        }
        if self.idle_timeout < Duration::from_secs(1) {
            return Err("idle_timeout must be at least 1s".into());
        }
        self.upload.validate()?;
        self.acme.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_needs_a_certificate() {
        let https = Some(SocketAddr::from(([127, 0, 0, 1], 443)));
        let config = Config { https_listen_addr: https, ..Config::default() };
        assert!(config.validate().is_err());
        let certificate = Some(PathBuf::from("chain.pem"));
        let config = Config { certificate, ..config };
        assert!(config.validate().is_err());
        let config = Config { key: Some("key.pem".into()), ..config };
        assert_eq!(config.validate(), Ok(()));
        assert_eq!(Config::default().validate(), Ok(()));
    }
}
