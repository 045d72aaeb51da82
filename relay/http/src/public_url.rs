//! The address at which viewers reach a node behind a reverse proxy, and a check that it leads there.

use crate::tls::client::https_client;
use bytes::Bytes;
use http::{StatusCode, Uri};
use http_body_util::Empty;
use nsn_base::{Problems, error_chain::causes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};
use tokio::time::{sleep, timeout};

/// Kind of [`Problems`] while the address does not lead to a node.
const PROBLEM: &str = "public_url";

/// Time until the first check, in which the proxy may start too, and between the others.
const FIRST_CHECK: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum time for a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum length of an address in bytes, so that it fits into a service record.
const MAX_LEN: usize = 280;

/// `https://HOST[:PORT][/FOLDER]`, without a slash at its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct PublicUrl(#[schemars(with = "String")] Uri);

impl PublicUrl {
    /// Domain name or IP address, without brackets.
    pub fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// Host and port, as the header `Host` has them.
    pub(crate) fn authority(&self) -> &str {
        self.0.authority().map_or("", |authority| authority.as_str())
    }

    /// The port, unless it is the usual one.
    pub fn port(&self) -> Option<u16> {
        self.0.port_u16()
    }

    /// The folder without slashes at its ends; empty for a whole site.
    pub fn folder(&self) -> &str {
        self.0.path().trim_matches('/')
    }

    /// Reports a problem while `/health` at this address is not answered as by a node. Never returns.
    pub(crate) async fn watch(self, problems: Problems) {
        sleep(FIRST_CHECK).await;
        loop {
            match timeout(CHECK_TIMEOUT, self.check()).await.unwrap_or(Err("no answer".into())) {
                Ok(()) => problems.clear(PROBLEM),
                Err(reason) => problems.report(
                    PROBLEM,
                    format!("this machine does not reach a node at {self}/health: {reason}"),
                    "check the reverse proxy and its certificate, and public_url in [http]",
                ),
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(&self) -> Result<(), String> {
        let health = format!("{self}/health").parse::<Uri>().map_err(|error| error.to_string())?;
        let client = https_client::<Empty<Bytes>>(None).map_err(|error| error.to_string())?;
        let response = client
            .get(health)
            .await
            .map_err(|error| causes(&error).last().map(ToString::to_string).unwrap_or_default())?;
        // Every answer of a node has this header. 503 is that of one that drains.
        let is_node = response.headers().contains_key("timing-allow-origin")
            && [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE].contains(&response.status());
        is_node
            .then_some(())
            .ok_or_else(|| format!("something else answers with {}", response.status()))
    }
}

impl TryFrom<String> for PublicUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/[].-_~".contains(&byte);
        let uri = text.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"));
        uri.filter(|_| text.len() <= MAX_LEN && text.bytes().all(is_plain)).map(Self).ok_or_else(|| {
            format!("{text:?} is no address of up to {MAX_LEN} characters such as \"https://example.org/films\"")
        })
    }
}

impl From<PublicUrl> for String {
    fn from(url: PublicUrl) -> Self {
        url.to_string()
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0.to_string().trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<PublicUrl, String> {
        text.to_owned().try_into()
    }

    #[test]
    fn address_has_host_port_and_folder() {
        let url = parse("https://[2001:db8::7]:8443/a/films/").unwrap();
        assert_eq!((url.host(), url.port(), url.folder()), ("2001:db8::7", Some(8443), "a/films"));
        assert_eq!(parse("https://films.example/").unwrap().to_string(), "https://films.example");
        for wrong in
            ["films.example", "http://films.example", "https://a@b", "https://b/?c", "https://"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn closed_port_is_named() {
        let url = parse(&format!("https://127.0.0.1:{}", nsn_base::host::free_port())).unwrap();
        assert!(url.check().await.unwrap_err().contains("refused"));
    }
}
