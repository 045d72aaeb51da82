//! The certificate for HTTPS: read from files, which may change, or set by the ACME client.

pub mod acme;
pub(crate) mod client;

use nsn_base::{Problems, host::user_name, sync::lock};
use prometheus_endpoint::{Gauge, U64};
use rustix::process::geteuid;
use rustls::{
    ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::watch, time::sleep};
use x509_parser::extensions::GeneralName;

use crate::Config;

/// ALPN name of ACME's validation (RFC 8737).
const ACME_ALPN: &[u8] = b"acme-tls/1";

/// Interval at which the files are read again, and the certificate is checked for its expiry.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Kind of [`Problems`] while no certificate can be had, or no new one.
pub(crate) const PROBLEM: &str = "certificate";

/// Kind of [`Problems`] for a certificate that should have been renewed.
const EXPIRES: &str = "certificate_expires";

/// Kind of [`Problems`] for an expired certificate.
const EXPIRED: &str = "certificate_expired";

/// Time before the expiry at which a certificate should have been renewed. If a quarter of its life is
/// shorter, that counts.
const NOTICE: Duration = Duration::from_secs(14 * 86_400);

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    /// The node's user lacks the right to read a file.
    #[error("{user} may not read {}", .path.display())]
    Denied {
        /// The file.
        path: PathBuf,
        /// The user.
        user: String,
    },
    /// A file cannot be read.
    #[error("cannot read {}: {reason}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// Certificate and key do not fit together, or the key's kind is not supported.
    #[error("the certificate cannot be used: {0}")]
    Invalid(#[from] rustls::Error),
    /// The certificate cannot be decoded.
    #[error("the certificate cannot be read: {0}")]
    Encoding(String),
}

/// A certificate chain with its key.
#[derive(Debug)]
pub(crate) struct Certificate {
    key: Arc<CertifiedKey>,
    /// Domain names and IP addresses in it, wildcards included.
    names: Vec<String>,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
}

impl Certificate {
    /// Checks that the key belongs to the first certificate of the chain.
    pub(crate) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, CertificateError> {
        let unreadable =
            |error: &dyn std::fmt::Display| CertificateError::Encoding(error.to_string());
        let first = chain.first().ok_or_else(|| unreadable(&"the file has none"))?.clone();
        let (_, parsed) =
            x509_parser::parse_x509_certificate(&first).map_err(|error| unreadable(&error))?;
        let alternatives = parsed.subject_alternative_name().map_err(|error| unreadable(&error))?;
        let names = alternatives.iter().flat_map(|names| &names.value.general_names);
        let time = |at: x509_parser::time::ASN1Time| {
            UNIX_EPOCH + Duration::from_secs(u64::try_from(at.timestamp()).unwrap_or(0))
        };
        let key = CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider())?;
        Ok(Self {
            key: Arc::new(key),
            names: names.filter_map(host).collect(),
            not_before: time(parsed.validity().not_before),
            not_after: time(parsed.validity().not_after),
        })
    }

    /// Whether clients accept it for `host`. A wildcard stands for one label.
    fn covers(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        let has = |wanted: &str| self.names.iter().any(|name| name.eq_ignore_ascii_case(wanted));
        has(host) || wildcard.is_some_and(|wildcard| has(&wildcard))
    }

    /// Kind and text of the problem if the certificate should have been renewed by now.
    fn problem_at(&self, now: SystemTime) -> Option<(&'static str, String)> {
        let life = self.not_after.duration_since(self.not_before).unwrap_or_default();
        let left = self.not_after.duration_since(now).unwrap_or_default();
        if left.is_zero() {
            return Some((EXPIRED, "the certificate for HTTPS has expired".to_owned()));
        }
        let hours = left.as_secs() / 3600 + 1;
        let time =
            if hours > 48 { format!("{} days", hours / 24) } else { format!("{hours} hours") };
        (left < NOTICE.min(life / 4))
            .then(|| (EXPIRES, format!("the certificate for HTTPS expires in {time}")))
    }
}

fn is_wildcard(name: &str) -> bool {
    name.starts_with("*.")
}

impl Config {
    /// Whether the certificate file has a wildcard, and `host` does not say which name is this node's. The
    /// certificate's other names then often lead to other machines. Reads the files.
    pub fn has_unnamed_wildcard(&self) -> bool {
        let files = self.certificate.clone().zip(self.key.clone());
        let Some((certificate, key)) = files else { return false };

        let files = CertificateFiles { certificate, key };
        files.load().is_ok_and(|certificate| {
            certificate.names.iter().any(|name| is_wildcard(name))
                && self.host.as_ref().is_none_or(|host| !certificate.covers(host))
        })
    }
}

/// A domain name or IP address of a certificate.
fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// The certificates that the server presents.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    current: watch::Sender<Option<Arc<Certificate>>>,
    /// Certificates for running ACME validations, by the name that the ACME server asks for.
    challenges: Mutex<HashMap<String, Arc<CertifiedKey>>>,
    /// The name of this node, if the settings state it.
    host: Option<String>,
    /// The name that it shares with other relays.
    shared_host: Option<String>,
}

impl Certificates {
    /// No certificate yet, for the node with these settings.
    pub(crate) fn new(config: &Config) -> Self {
        let shared_host = config.shared_url.as_ref().map(|url| url.host().to_owned());
        Self { host: config.host.clone(), shared_host, ..Self::default() }
    }

    /// Replaces the certificate, and returns whether it is another one. Open connections keep theirs.
    pub(crate) fn set(&self, certificate: Certificate) -> bool {
        self.current.send_if_modified(|current| {
            let is_new = current.as_ref().is_none_or(|old| old.key.cert != certificate.key.cert);
            if is_new {
                if let Some(host) = self.host.as_ref().filter(|host| !certificate.covers(host)) {
                    tracing::warn!(target: "nsn::http", %host, "host in [http] is ignored, since the certificate is not valid for it");
                }
                *current = Some(Arc::new(certificate));
            }
            is_new
        })
    }

    /// Presents a certificate to the ACME server that validates `name`.
    pub(crate) fn set_challenge(&self, name: String, key: CertifiedKey) {
        lock(&self.challenges).insert(name, Arc::new(key));
    }

    /// Ends all validations.
    pub(crate) fn clear_challenges(&self) {
        lock(&self.challenges).clear();
    }

    /// Names at which clients accept the certificate at this time.
    fn names_at(&self, now: SystemTime) -> Vec<String> {
        let current = self.current.borrow();
        let valid =
            current.iter().filter(|current| (current.not_before..current.not_after).contains(&now));
        valid.flat_map(|current| self.names_in(current)).collect()
    }

    /// The names of this node in a certificate. Without a stated one, these are all but the wildcards.
    fn names_in(&self, certificate: &Certificate) -> Vec<String> {
        if self.host.as_ref().is_some_and(|host| certificate.covers(host)) {
            let stated = self.host.iter().chain(&self.shared_host);
            return stated.filter(|name| certificate.covers(name)).cloned().collect();
        }
        certificate.names.iter().filter(|name| !is_wildcard(name)).cloned().collect()
    }

    /// Passes the names on whenever they change: with a new certificate, and when it expires. Sets the
    /// metric `expiry`, and reports a certificate that is not renewed in time. Never returns.
    pub(crate) async fn watch_expiry(
        self: Arc<Self>,
        problems: Problems,
        expiry: Gauge<U64>,
        changed: impl Fn(Vec<String>) + Send,
    ) {
        let mut updates = self.current.subscribe();
        loop {
            let now = SystemTime::now();
            changed(self.names_at(now));
            let current = updates.borrow_and_update().clone();
            let expires =
                current.as_ref().and_then(|it| it.not_after.duration_since(UNIX_EPOCH).ok());
            expiry.set(expires.map_or(0, |time| time.as_secs()));
            let problem = current.and_then(|current| current.problem_at(now));
            for kind in [EXPIRES, EXPIRED] {
                match &problem {
                    Some((current, text)) if *current == kind => {
                        problems.report(
                            kind,
                            text,
                            "renew it; the node takes the new one by itself",
                        );
                    }
                    _ => problems.clear(kind),
                }
            }
            // `self` keeps the sender, so the only other event is a new certificate.
            let _ = tokio::time::timeout(CHECK_INTERVAL, updates.changed()).await;
        }
    }
}

/// Whether an ACME server is about to validate a name.
pub(crate) fn is_acme(hello: &ClientHello<'_>) -> bool {
    hello.alpn().is_some_and(|mut names| names.any(|name| name == ACME_ALPN))
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if is_acme(&hello) {
            return lock(&self.challenges).get(&hello.server_name()?.to_ascii_lowercase()).cloned();
        }
        // Clients name no server if its address is an IP address, so there is one certificate for
        // all names.
        self.current.borrow().as_ref().map(|current| Arc::clone(&current.key))
    }
}

/// Settings for TLS 1.2 and 1.3 connections with these certificates.
pub(crate) fn server_config(
    certificates: Arc<Certificates>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), ACME_ALPN.to_vec()];
    // HTTP/2 begins with the server's settings, which then arrive with its handshake.
    config.send_half_rtt_data = true;
    // Browsers open several connections, and resume the first one's session without a signature.
    config.ticketer = aws_lc_rs::Ticketer::new()?;
    Ok(Arc::new(config))
}

/// The error for a PEM file that cannot be read.
fn unreadable(path: &Path, error: pem::Error) -> CertificateError {
    let path = path.to_owned();
    match error {
        pem::Error::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            CertificateError::Denied { path, user: user_name(geteuid().as_raw()) }
        }
        error => CertificateError::File { path, reason: error.to_string() },
    }
}

/// PEM files with a certificate chain and its key.
#[derive(Clone, Debug)]
pub(crate) struct CertificateFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl CertificateFiles {
    /// Reads the files.
    pub(crate) fn load(&self) -> Result<Certificate, CertificateError> {
        let chain = CertificateDer::pem_file_iter(&self.certificate)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .map_err(|error| unreadable(&self.certificate, error))?;
        if chain.is_empty() {
            let reason = "it has no certificate in PEM format".to_owned();
            return Err(CertificateError::File { path: self.certificate.clone(), reason });
        }
        let key = PrivateKeyDer::from_pem_file(&self.key)
            .map_err(|error| unreadable(&self.key, error))?;
        Certificate::new(chain, key)
    }

    /// Presents the certificate in the files, or reports why it cannot be used and keeps the old one.
    pub(crate) fn refresh(&self, certificates: &Certificates, problems: &Problems) {
        match self.load() {
            Ok(certificate) => {
                if certificates.set(certificate) {
                    tracing::info!(target: "nsn::http", "new certificate loaded");
                }
                problems.clear(PROBLEM);
            }
            Err(error) => {
                let cure = match error {
                    CertificateError::Denied { .. } => {
                        "copy certificate and key for this user at each renewal: docs/https.md"
                    }
                    _ => "correct the files; the node tries again by itself",
                };
                problems.report(
                    PROBLEM,
                    format!("cannot load the certificate for HTTPS: {error}"),
                    cure,
                );
            }
        }
    }

    /// Refreshes the certificate again and again. Files and permissions may change at any time. Never
    /// returns.
    pub(crate) async fn watch(self, certificates: Arc<Certificates>, problems: Problems) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.refresh(&certificates, &problems);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn write_files(dir: &Path, name: &str) -> CertificateFiles {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let files = CertificateFiles { certificate: dir.join("c.pem"), key: dir.join("k.pem") };
        fs::write(&files.certificate, made.cert.pem()).unwrap();
        fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        files
    }

    #[test]
    fn certificate_files_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        let files = write_files(dir.path(), "localhost");
        assert!(files.load().is_ok());
        fs::write(&files.certificate, "").unwrap();
        let error = files.load().unwrap_err().to_string();
        assert!(error.contains("c.pem") && error.contains("no certificate"), "{error}");
        let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
        fs::write(&files.certificate, other.cert.pem()).unwrap();
        assert!(matches!(files.load(), Err(CertificateError::Invalid(_))));
    }

    #[test]
    fn names_are_those_that_clients_can_use() {
        let names = ["films.example", "*.films.example", "203.0.113.7", "2001:db8::7"];
        let made = rcgen::generate_simple_self_signed(names.map(str::to_owned)).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let certificate = Certificate::new(vec![made.cert.der().clone()], key).unwrap();
        let (begin, end) = (certificate.not_before, certificate.not_after);
        let certificates = Certificates::default();
        assert!(certificates.names_at(begin).is_empty());
        certificates.set(certificate);
        assert_eq!(certificates.names_at(begin), ["films.example", "203.0.113.7", "2001:db8::7"]);
        assert!(certificates.names_at(end).is_empty());
    }

    #[test]
    fn stated_host_replaces_the_names_of_a_certificate_that_covers_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut certificate = write_files(dir.path(), "*.club.example").load().unwrap();
        certificate.names.push("club.example".into());

        for (host, expected) in [
            ("three.club.example", "three.club.example"),
            ("club.example", "club.example"),
            ("a.three.club.example", "club.example"),
        ] {
            let config = Config { host: Some(host.into()), ..Config::default() };
            assert_eq!(Certificates::new(&config).names_in(&certificate), [expected]);
        }
    }

    #[test]
    fn changed_files_are_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let (certificates, problems) = (Certificates::default(), Problems::default());
        for name in ["first", "second"] {
            write_files(dir.path(), name).refresh(&certificates, &problems);
            assert_eq!(certificates.names_at(SystemTime::now()), [name]);
            assert_eq!(problems.list(), []);
        }
    }

    #[test]
    fn unreadable_key_names_file_and_user() {
        let denied = pem::Error::Io(io::ErrorKind::PermissionDenied.into());
        let text = unreadable(Path::new("privkey.pem"), denied).to_string();
        let user = user_name(geteuid().as_raw());
        assert_eq!(text, format!("{user} may not read privkey.pem"));
    }

    #[test]
    fn late_renewal_is_a_problem_by_share_of_life() {
        let dir = tempfile::tempdir().unwrap();
        let mut certificate = write_files(dir.path(), "localhost").load().unwrap();
        certificate.not_before = UNIX_EPOCH;
        let hour = Duration::from_secs(3600);
        for (life, notice) in [(90 * 24, 14 * 24), (6 * 24, 36)] {
            certificate.not_after = UNIX_EPOCH + life * hour;
            let kind = |left: u32| {
                let problem = certificate.problem_at(certificate.not_after - left * hour);
                problem.map(|(kind, _)| kind)
            };
            assert_eq!(kind(notice + 1), None);
            assert_eq!(kind(notice - 1), Some(EXPIRES));
            assert_eq!(kind(0), Some(EXPIRED));
        }
        let (_, text) = certificate.problem_at(certificate.not_after - 30 * hour).unwrap();
        assert!(text.ends_with("expires in 31 hours"), "{text}");
    }
}
