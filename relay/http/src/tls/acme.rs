//! Certificates from an ACME server (RFC 8555), such as Let's Encrypt, for domain names and IP
//! addresses.
//!
//! The server proves that it controls a name by answering a TLS connection to port 443 of that name
//! (TLS-ALPN-01, RFC 8737 and 8738), so nothing else has to listen. Account and certificate are kept
//! in the node's data directory, since ACME servers limit how often they issue one.

mod ledger;
mod order;

use crate::tls::{Certificate, CertificateError, CertificateFiles, Certificates, PROBLEM};
use instant_acme::RetryPolicy;
use nsn_base::{Problems, error_chain::causes, json_file};
use order::IssuedFiles;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::{crypto::aws_lc_rs, pki_types::PrivatePkcs8KeyDer, sign::CertifiedKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    io::Write,
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Waits between attempts, doubled after each failure. Let's Encrypt allows five failures an hour.
const FIRST_RETRY: Duration = Duration::from_secs(60);
const MAX_RETRY: Duration = Duration::from_secs(3600);

/// Profile that Let's Encrypt demands for IP addresses.
const SHORT_LIVED: &str = "shortlived";

/// The name that stands for the public IP address.
const AUTO: &str = "auto";

/// Maximum time for an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);

/// How the server is asked for the progress of an order. The default of instant-acme asks for the last time
/// after 8 s, before a server gives up on a closed firewall. This ends in time to ask for the reason.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.25).timeout(Duration::from_secs(240));

/// File with the name of the account's file that the certificate was ordered with.
const ISSUER_FILE: &str = "issuer";

/// Beginning of the names of accounts' files.
const ACCOUNT_PREFIX: &str = "account-";

/// Longest sleep until the certificate is checked again, since the clock may jump.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// Lead of this machine's clock that a renewal waits out without a report.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(30);

/// Settings of the ACME client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Domain names and IP addresses for the certificate, each reachable at port 443 of this node.
    /// `auto` stands for the public IPv4 address, once a peer has reached that port there.
    /// Setting them accepts the terms of the ACME server. Default: none.
    #[schemars(extend("operator" = true))]
    pub names: Vec<String>,
    /// Mail address of the account at the ACME server. Let's Encrypt sends no warnings to it.
    /// Default: none.
    #[schemars(extend("operator" = true))]
    pub email: Option<String>,
    /// Address of the ACME server's directory. Default: Let's Encrypt.
    pub directory: String,
    /// Certificate profile of the ACME server. Default: `shortlived` if `names` has an IP address and
    /// the server has this profile, as Let's Encrypt demands; else none.
    pub profile: Option<String>,
    /// PEM file with the CA that signed the ACME server's own certificate. Default: the system's.
    pub server_ca: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            names: Vec::new(),
            email: None,
            directory: instant_acme::LetsEncrypt::Production.url().to_owned(),
            profile: None,
            server_ca: None,
        }
    }
}

impl Config {
    /// Whether certificates are requested.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.names.is_empty()
    }

    /// Checks the names.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let is_name = |name: &String| {
            name == AUTO
                || name.parse::<IpAddr>().is_ok()
                || (name.contains('.')
                    && name.split('.').all(|part| {
                        !part.is_empty()
                            && part.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
                    }))
        };
        match self.names.iter().find(|name| !is_name(name)) {
            Some(name) => {
                Err(format!("{name:?} in acme.names is neither a domain name nor an IP address"))
            }
            None => Ok(()),
        }
    }

    /// These settings with `auto` replaced by the public IP address; `None` while that is needed.
    fn at(&self, public_ip: Option<IpAddr>) -> Option<Self> {
        let resolve = |name: &String| {
            if name == AUTO { Some(public_ip?.to_string()) } else { Some(name.clone()) }
        };
        Some(Self { names: self.names.iter().map(resolve).collect::<Option<_>>()?, ..self.clone() })
    }

    /// The profile to ask for at a server that has those in `offered`.
    fn profile<'a>(&'a self, mut offered: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        let has_ip = self.names.iter().any(|name| name.parse::<IpAddr>().is_ok());
        let default = offered.find(|name| has_ip && *name == SHORT_LIVED);
        self.profile.as_deref().or(default)
    }
}

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
enum AcmeError {
    #[error("the ACME server refused: {0}")]
    Server(instant_acme::Error),
    #[error("cannot reach the ACME server: {0}")]
    Unreachable(String),
    #[error("{0} offers no validation over TLS-ALPN-01")]
    Challenge(String),
    #[error("the ACME server could not validate {name}: {reason}")]
    Validation { name: String, reason: String },
    #[error("the ACME server did not finish the order in time")]
    Timeout,
    #[error("the clock of this machine is ahead of that of the ACME server")]
    Clock,
    #[error("this node has ordered too often, and waits {minutes} minutes ({})", .path.display())]
    Limit { minutes: u64, path: PathBuf },
    #[error("cannot create a key or request: {0}")]
    Request(#[from] rcgen::Error),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("cannot write {}: {source}", .path.display())]
    File { path: PathBuf, source: io::Error },
}

impl From<instant_acme::Error> for AcmeError {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Timeout(_) => Self::Timeout,
            // From the HTTP client, whose outermost error says only "client error".
            instant_acme::Error::Other(error) => Self::Unreachable(
                causes(&*error).last().map(ToString::to_string).unwrap_or_default(),
            ),
            error => Self::Server(error),
        }
    }
}

impl AcmeError {
    fn cure(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => {
                "check http.acme.directory and http.acme.server_ca, and that this machine has CA certificates and may connect to other hosts"
            }
            Self::Clock => "set the clock, and keep it synchronised",
            Self::Limit { .. } => {
                "find out why the node loses its certificate or restarts; to order at once, delete that file and restart the node"
            }
            Self::Server(instant_acme::Error::Api(problem)) if problem.status == Some(429) => {
                "wait until the server's limit has ended; the node then orders by itself"
            }
            Self::File { .. } => "free some space, or let the node's user write there",
            _ => {
                "check that port 443 of each name leads to --https-listen-addr of this node, and that firewalls allow it"
            }
        }
    }
}

/// Requests and renews the certificate.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) config: Config,
    /// Where it keeps its files.
    pub(crate) dir: PathBuf,
    pub(crate) certificates: Arc<Certificates>,
}

impl Client {
    /// Presents a valid certificate, and renews it in time. `public_ip` is the address at which port 443
    /// was reached. Never returns.
    pub(crate) async fn run(
        self,
        mut public_ip: watch::Receiver<Option<IpAddr>>,
        problems: Problems,
    ) {
        loop {
            let config = self.config.at(*public_ip.borrow_and_update());
            let renewing = async {
                let Some(config) = config.clone() else {
                    sleep(FIRST_RETRY).await;
                    problems.report(
                        PROBLEM,
                        "no certificate for `auto`: no peer has reached port 443 of the public IPv4 address",
                        "forward TCP port 443 to --https-listen-addr of this node, on the router and in firewalls",
                    );
                    return std::future::pending().await;
                };
                Box::pin(Self { config, ..self.clone() }.keep_current(&problems)).await;
            };
            // An address that is unproven for a while mostly stays the same.
            let has_moved = |ip: &Option<IpAddr>| ip.is_some() && self.config.at(*ip) != config;
            tokio::select! {
                () = renewing => {}
                Ok(()) = async { public_ip.wait_for(has_moved).await.map(drop) } => {}
            }
        }
    }

    async fn keep_current(self, problems: &Problems) {
        let mut renew_at = match self.load() {
            Some(issued) => {
                problems.clear(PROBLEM);
                // That of another server stays until it is replaced, since clients may accept it.
                let renew_at = self.present(issued);
                if self.has_other_issuer() { UNIX_EPOCH } else { renew_at }
            }
            None => UNIX_EPOCH,
        };
        let mut retry = FIRST_RETRY;
        let mut unsaved = None;
        loop {
            unsaved = unsaved.filter(|files| !self.try_save(files, problems));
            if let Ok(wait) = renew_at.duration_since(SystemTime::now()) {
                // A clock that was ahead may have been set.
                if unsaved.is_none() {
                    problems.clear(PROBLEM);
                }
                sleep(wait.min(if unsaved.is_some() { FIRST_RETRY } else { MAX_SLEEP })).await;
                continue;
            }

            let renewed = timeout(ORDER_TIMEOUT, self.renew(renew_at, &mut unsaved)).await;
            self.certificates.clear_challenges();
            match renewed.unwrap_or(Err(AcmeError::Timeout)) {
                Ok(issued) => {
                    renew_at = self.present(issued);
                    retry = FIRST_RETRY;
                    tracing::info!(target: "nsn::http", names = ?self.config.names, "certificate issued");
                }
                Err(error) => {
                    problems.report(
                        PROBLEM,
                        format!("no certificate for {}: {error}", self.config.names.join(", ")),
                        error.cure(),
                    );
                    sleep(retry).await;
                    retry = retry.saturating_mul(2).min(MAX_RETRY);
                }
            }
        }
    }

    /// Gets the next certificate if the ACME server's clock has reached `renew_at`, and leaves its files in `unsaved`.
    async fn renew(
        &self,
        renew_at: SystemTime,
        unsaved: &mut Option<IssuedFiles>,
    ) -> Result<Certificate, AcmeError> {
        let mut now = self.server_time().await?;
        if let Ok(early) = renew_at.duration_since(now) {
            if early > MAX_CLOCK_LEAD {
                return Err(AcmeError::Clock);
            }
            sleep(early).await;
            now = renew_at;
        }

        // Saving it later would change the record of the next order.
        *unsaved = None;
        let files = Box::pin(self.obtain(now)).await?;
        let certificate = files.parse()?;
        *unsaved = Some(files);
        Ok(certificate)
    }

    /// Saves the certificate that is presented, and returns whether that has worked.
    fn try_save(&self, files: &IssuedFiles, problems: &Problems) -> bool {
        let report = |error: &AcmeError| {
            problems.report(
                PROBLEM,
                format!("the certificate is in use, but not saved: {error}"),
                error.cure(),
            );
        };
        self.save(files).inspect_err(report).is_ok()
    }

    /// Presents a certificate, and returns when to renew it.
    fn present(&self, issued: Certificate) -> SystemTime {
        let renew_at = renewal_time(issued.not_before, issued.not_after);
        self.certificates.set(issued);
        renew_at
    }

    /// The certificate of an earlier run, if it is for the same names.
    fn load(&self) -> Option<Certificate> {
        let names = fs::read_to_string(self.dir.join("names")).ok()?;
        if names.lines().ne(self.config.names.iter()) {
            return None;
        }
        let (certificate, key) = (self.dir.join("certificate.pem"), self.dir.join("key.pem"));
        CertificateFiles { certificate, key }.load().ok()
    }

    /// Whether the stored certificate is from another ACME server than that of the settings.
    fn has_other_issuer(&self) -> bool {
        let account = account_file(&self.config.directory);
        let issuer_file = self.dir.join(ISSUER_FILE);
        if let Ok(issuer) = fs::read_to_string(&issuer_file) {
            return issuer != account;
        }

        // Versions up to 0.2.0 stored no issuer, but made an account before their first order at a server.
        if self.dir.join(&account).exists() {
            return false;
        }
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut names = files.filter_map(|file| file.file_name().into_string().ok());
        let Some(issuer) = names.find(|name| name.starts_with(ACCOUNT_PREFIX)) else {
            return false;
        };

        // The next order makes an account even if it fails. It also reports a folder that cannot be written.
        let _ = write_secret(&issuer_file, issuer.as_bytes());
        true
    }
}

/// File name of the account at an ACME server: its address, with `_` for what a name may not have.
fn account_file(directory: &str) -> String {
    let letters = directory.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' });
    format!("{ACCOUNT_PREFIX}{}.json", letters.take(200).collect::<String>())
}

/// The name in the TLS handshake by which an ACME server asks for `name`: for an IP address, that of
/// its reverse DNS entry (RFC 8738, 6).
fn server_name(name: &str) -> String {
    match name.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) => {
            let [a, b, c, d] = ip.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        Ok(IpAddr::V6(ip)) => {
            let nibbles = ip.octets().into_iter().rev().flat_map(|byte| [byte & 15, byte >> 4]);
            nibbles.map(|nibble| format!("{nibble:x}.")).collect::<String>() + "ip6.arpa"
        }
        Err(_) => name.to_ascii_lowercase(),
    }
}

/// The self-signed certificate that answers a validation.
fn challenge_key(name: &str, digest: &[u8]) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(vec![name.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let certificate = params.self_signed(&key)?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let key = aws_lc_rs::default_provider().key_provider.load_private_key(key);
    // Not `from_der`, which rejects the critical extension of these certificates.
    Ok(CertifiedKey::new(vec![certificate.der().clone()], key.map_err(CertificateError::from)?))
}

/// When two thirds of a certificate's life are over, or half of one of less than ten days.
fn renewal_time(not_before: SystemTime, not_after: SystemTime) -> SystemTime {
    let life = not_after.duration_since(not_before).unwrap_or_default();
    not_before + if life < Duration::from_hours(240) { life / 2 } else { life * 2 / 3 }
}

/// Writes a file that only this user can read. Its name appears once it is complete.
fn write_secret(path: &Path, bytes: &[u8]) -> Result<(), AcmeError> {
    let write = || -> io::Result<()> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let part = path.with_extension("part");
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&part)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(part, path)?;
        json_file::sync(path)
    };
    write().map_err(|source| AcmeError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_and_reversed() {
        let config = |names: &[&str]| Config {
            names: names.iter().map(|&name| name.to_owned()).collect(),
            ..Config::default()
        };
        assert_eq!(config(&["films.example", "203.0.113.7", "2001:db8::1"]).validate(), Ok(()));
        assert!(config(&["https://films.example"]).validate().is_err());
        let auto = config(&["auto", "films.example"]);
        assert_eq!((auto.validate(), auto.at(None)), (Ok(()), None));
        assert_eq!(auto.at(Some([8, 8, 8, 8].into())), Some(config(&["8.8.8.8", "films.example"])));
        assert!(config(&["localhost"]).validate().is_err());
        let profile = |name, offered: &'static [&'static str]| {
            config(&[name]).profile(offered.iter().copied()).map(str::to_owned)
        };
        let offered = &["classic", SHORT_LIVED];
        assert_eq!(profile("203.0.113.7", offered).as_deref(), Some(SHORT_LIVED));
        assert_eq!(profile("203.0.113.7", &[]), None);
        assert_eq!(profile("films.example", offered), None);
        assert_eq!(server_name("203.0.113.7"), "7.113.0.203.in-addr.arpa");
        let reversed = server_name("2001:db8::1");
        assert!(reversed.starts_with("1.0.0.0.") && reversed.ends_with("8.b.d.0.1.0.0.2.ip6.arpa"));
        assert_eq!(server_name("Films.example"), "films.example");
    }

    #[test]
    fn certificate_for_a_validation_is_made() {
        for name in ["films.example", "203.0.113.7", "2001:db8::7"] {
            assert!(challenge_key(name, &[7; 32]).is_ok(), "{name}");
        }
    }

    #[test]
    fn certificate_is_renewed_in_time() {
        let day = Duration::from_secs(86_400);
        assert_eq!(renewal_time(UNIX_EPOCH, UNIX_EPOCH + 90 * day), UNIX_EPOCH + 60 * day);
        assert_eq!(renewal_time(UNIX_EPOCH, UNIX_EPOCH + 6 * day), UNIX_EPOCH + 3 * day);
    }

    #[test]
    fn accounts_tell_the_issuer_if_none_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let add_account = |server| fs::write(dir.path().join(account_file(server)), "").unwrap();
        let needs_order = |server: &str| {
            let config = Config { directory: server.to_owned(), ..Config::default() };
            Client { config, dir: dir.path().to_owned(), certificates: Arc::default() }
                .has_other_issuer()
        };
        assert!(!needs_order("staging"));

        add_account("staging");
        assert!(!needs_order("staging"));
        assert!(needs_order("production"));

        add_account("production");
        assert!(needs_order("production"), "its first order has failed");
        assert!(!needs_order("staging"));
    }

    #[test]
    fn certificate_is_kept_for_the_same_names() {
        let dir = tempfile::tempdir().unwrap();
        let made = rcgen::generate_simple_self_signed(["films.example".to_owned()]).unwrap();
        write_secret(&dir.path().join("certificate.pem"), made.cert.pem().as_bytes()).unwrap();
        write_secret(&dir.path().join("key.pem"), made.signing_key.serialize_pem().as_bytes())
            .unwrap();
        write_secret(&dir.path().join("names"), b"films.example").unwrap();
        let client = |name: &str| {
            let config = Config { names: vec![name.to_owned()], ..Config::default() };
            Client { config, dir: dir.path().to_owned(), certificates: Arc::default() }
        };
        assert!(client("films.example").load().is_some());
        assert!(client("other.example").load().is_none());
    }
}
