//! Gets one certificate from the ACME server. Each step that may cost one is recorded before it is taken.

use super::{
    AcmeError, Client, ISSUER_FILE, POLLING, account_file, challenge_key,
    ledger::{Ledger, OrderRecord, Receipt},
    renewal_time, server_name, write_secret,
};
use crate::tls::{
    Certificate, CertificateError,
    client::{AcmeHttp, https_client, server_time},
};
use instant_acme::{
    Account, AccountCredentials, AuthorizationState, AuthorizationStatus, ChallengeType,
    Identifier, NewAccount, NewOrder, Order, OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use std::{fs, io, net::IpAddr, time::SystemTime};

/// Name of the file with the [`Ledger`].
const LEDGER_FILE: &str = "orders.json";

/// A certificate chain and its key, in PEM.
pub(super) struct IssuedFiles {
    chain: String,
    key: String,
}

impl IssuedFiles {
    pub(super) fn parse(&self) -> Result<Certificate, CertificateError> {
        let unreadable =
            |error: rustls::pki_types::pem::Error| CertificateError::Encoding(error.to_string());
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect();
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes());
        Certificate::new(chain.map_err(unreadable)?, key.map_err(unreadable)?)
    }
}

impl Client {
    /// The time at the ACME server, since a wrong clock here would find each certificate due.
    pub(super) async fn server_time(&self) -> Result<SystemTime, AcmeError> {
        let time = server_time(&self.config.directory, self.config.server_ca.as_deref()).await;
        Ok(time.map_err(instant_acme::Error::Other)?.unwrap_or_else(SystemTime::now))
    }

    /// The certificate of the last order if that was not saved, or else a new one.
    pub(super) async fn obtain(&self, now: SystemTime) -> Result<IssuedFiles, AcmeError> {
        let account = self.account().await?;
        if let Some(files) = self.resume(&account, now).await? {
            return Ok(files);
        }

        let placed = self.change_ledger(|ledger| ledger.place(&self.subject(), now))?;
        placed.map_err(|wait| AcmeError::Limit {
            minutes: wait.as_secs().div_ceil(60),
            path: self.dir.join(LEDGER_FILE),
        })?;
        self.order(&account).await
    }

    pub(super) fn save(&self, files: &IssuedFiles) -> Result<(), AcmeError> {
        let Certificate { not_before, not_after, .. } = files.parse()?;
        let used_for =
            renewal_time(not_before, not_after).duration_since(not_before).unwrap_or_default();
        self.change_last(|order| order.set_issued(used_for))?;

        write_secret(&self.dir.join("key.pem"), files.key.as_bytes())?;
        write_secret(&self.dir.join("certificate.pem"), files.chain.as_bytes())?;
        write_secret(&self.dir.join("names"), self.config.names.join("\n").as_bytes())?;
        write_secret(&self.dir.join(ISSUER_FILE), account_file(&self.config.directory).as_bytes())?;
        self.change_last(|order| order.receipt = None)
    }

    /// Downloads the certificate of the last order again, unless it was saved or is due.
    async fn resume(
        &self,
        account: &Account,
        now: SystemTime,
    ) -> Result<Option<IssuedFiles>, AcmeError> {
        let receipt =
            self.read_ledger()?.last(&self.subject()).and_then(|order| order.receipt.clone());
        let Some(Receipt { url, key }) = receipt else { return Ok(None) };
        let mut order = match account.order(url).await {
            // The server has forgotten the order, or it is that of a lost account.
            Err(instant_acme::Error::Api(problem)) if matches!(problem.status, Some(400..=410)) => {
                return Ok(None);
            }
            found => found?,
        };
        if !matches!(order.state().status, OrderStatus::Processing | OrderStatus::Valid) {
            return self.change_last(OrderRecord::set_failed).map(|()| None);
        }

        let files = IssuedFiles { chain: order.poll_certificate(&POLLING).await?, key };
        let is_current =
            files.parse().is_ok_and(|it| now < renewal_time(it.not_before, it.not_after));
        Ok(is_current.then_some(files))
    }

    fn subject(&self) -> String {
        let mut names = self.config.names.clone();
        names.sort();
        format!("{} {}", self.config.directory, names.join(" "))
    }

    fn read_ledger(&self) -> Result<Ledger, AcmeError> {
        let path = self.dir.join(LEDGER_FILE);
        match fs::read(&path) {
            // It is replaced atomically, so no crash damages it.
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ledger::default()),
            Err(source) => Err(AcmeError::File { path, source }),
        }
    }

    fn change_ledger<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> Result<T, AcmeError> {
        let mut ledger = self.read_ledger()?;
        let result = change(&mut ledger);

        let path = self.dir.join(LEDGER_FILE);
        match serde_json::to_vec(&ledger) {
            Ok(bytes) => write_secret(&path, &bytes).map(|()| result),
            Err(error) => Err(AcmeError::File { path, source: error.into() }),
        }
    }

    fn change_last(&self, change: impl FnOnce(&mut OrderRecord)) -> Result<(), AcmeError> {
        self.change_ledger(|ledger| ledger.last(&self.subject()).map(change)).map(drop)
    }

    async fn account(&self) -> Result<Account, AcmeError> {
        let http =
            https_client(self.config.server_ca.as_deref()).map_err(instant_acme::Error::Other)?;
        let builder = Account::builder_with_http(Box::new(AcmeHttp(http)));
        // Each ACME server has an account of its own.
        let path = self.dir.join(account_file(&self.config.directory));
        let saved = match fs::read(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(AcmeError::File { path, source });
            }
            saved => saved.unwrap_or_default(),
        };
        if let Ok(credentials) = serde_json::from_slice::<AccountCredentials>(&saved) {
            return Ok(builder.from_credentials(credentials).await?);
        }
        // Accounts are limited too, so none is made that cannot be saved.
        write_secret(&path, b"{}")?;

        let contact = self.config.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact: Vec<&str> = contact.as_deref().into_iter().collect();
        let account = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let directory = self.config.directory.clone();
        let (account, credentials) = builder.create(&account, directory, None).await?;
        let saved = serde_json::to_vec(&credentials).unwrap_or_default();
        write_secret(&path, &saved)?;
        Ok(account)
    }

    async fn order(&self, account: &Account) -> Result<IssuedFiles, AcmeError> {
        let identifier = |name: &String| match name.parse::<IpAddr>() {
            Ok(ip) => Identifier::Ip(ip),
            Err(_) => Identifier::Dns(name.clone()),
        };
        let identifiers: Vec<_> = self.config.names.iter().map(identifier).collect();
        let mut order = NewOrder::new(&identifiers);
        if let Some(profile) = self.config.profile(account.profiles().map(|profile| profile.name)) {
            order = order.profile(profile);
        }
        let mut order = account.new_order(&order).await?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let name = authorization.identifier().to_string();
            match authorization.status {
                AuthorizationStatus::Valid => continue,
                AuthorizationStatus::Pending => {}
                _ => return Err(validation_error(&authorization)),
            }
            let Some(mut challenge) = authorization.challenge(ChallengeType::TlsAlpn01) else {
                return Err(AcmeError::Challenge(name));
            };
            let digest = challenge.key_authorization().digest().as_ref().to_vec();
            self.certificates.set_challenge(server_name(&name), challenge_key(&name, &digest)?);
            challenge.set_ready().await?;
        }
        wait_validated(&mut order).await?;

        let key = KeyPair::generate()?;
        let mut request = CertificateParams::new(self.config.names.clone())?;
        request.distinguished_name = DistinguishedName::new();
        let receipt = Receipt { url: order.url().to_owned(), key: key.serialize_pem() };
        self.change_last(|record| record.set_finalizing(receipt))?;

        order.finalize_csr(request.serialize_request(&key)?.der()).await?;
        Ok(IssuedFiles { chain: order.poll_certificate(&POLLING).await?, key: key.serialize_pem() })
    }
}

/// Waits until the server has validated all names. The reason of a failure is with the name, not the order.
async fn wait_validated(order: &mut Order) -> Result<(), AcmeError> {
    let error = match order.poll_ready(&POLLING).await {
        Ok(OrderStatus::Ready) => return Ok(()),
        Ok(_) => instant_acme::Error::Str("the reason why the order is invalid"),
        Err(error) => error,
    };

    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let state = authorization.refresh().await?;
        if state.challenges.iter().any(|challenge| challenge.error.is_some()) {
            return Err(validation_error(state));
        }
    }
    Err(error.into())
}

/// Why the ACME server does not accept a name.
fn validation_error(state: &AuthorizationState) -> AcmeError {
    let mut reasons = state.challenges.iter().filter_map(|challenge| challenge.error.as_ref());
    let reason = reasons.next().map_or_else(|| "no reason given".to_owned(), ToString::to_string);
    AcmeError::Validation { name: state.identifier().to_string(), reason }
}
