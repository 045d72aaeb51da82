//! JSON-RPC client of the commands.

pub(super) mod answers;

use std::{fmt::Display, net::IpAddr, time::Duration};

use clap::Args;
use codec::Decode;
use jsonrpsee::{
    core::{ClientError, client::ClientT, params::ArrayParams},
    http_client::{HttpClient, HttpClientBuilder, transport},
    rpc_params,
    types::{ErrorObjectOwned, error::METHOD_NOT_FOUND_CODE},
};
use nsn_runtime::{Hash, Header};
use serde::de::DeserializeOwned;
use serde_json::Value;
use sp_core::Bytes;

use super::{Error, print_as};

/// URL of a node on this machine that has the default port.
pub(super) const DEFAULT_URL: &str = "http://127.0.0.1:9944";

/// Timeout of a request, unless a command has its own.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of storage keys in an answer of the SDK.
pub(super) const MAX_KEYS: u32 = 1_000;

/// Maximum length of a request and of an answer, in bytes. It is above a node's default of 15 MiB, so that the
/// node itself refuses what is too long, and says so.
const MAX_MESSAGE: u32 = 32 << 20;

/// Number of further attempts after a rate limit, and the pause before each.
const RETRIES: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Options of every command for a running node: which node, and the format of the output.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// JSON-RPC URL of the node.
    #[arg(long = "rpc", visible_alias = "rpc-url", value_name = "URL", default_value = DEFAULT_URL)]
    pub rpc_url: String,

    /// Print JSON, one object on each line.
    #[arg(long)]
    pub json: bool,
}

impl ClientArgs {
    /// The options for the node at `url`, with output as text.
    pub(super) fn of(url: &str) -> Self {
        Self { rpc_url: url.to_owned(), json: false }
    }

    /// A client of the node, with the usual timeout.
    pub(super) fn rpc(&self) -> Result<Rpc, Error> {
        Rpc::new(self, CALL_TIMEOUT)
    }

    /// Prints a result in the chosen format.
    ///
    /// # Errors
    /// If standard output is closed.
    pub fn print(&self, json: Value, text: impl Display) -> Result<(), Error> {
        Ok(print_as(self.json, json, text)?)
    }
}

/// JSON-RPC connection to a node.
pub(super) struct Rpc {
    client: HttpClient,
    url: String,
}

impl Rpc {
    /// Creates a client. `timeout` applies to each request.
    pub(super) fn new(node: &ClientArgs, timeout: Duration) -> Result<Self, Error> {
        let url = http_url(&node.rpc_url);
        let client = HttpClientBuilder::default()
            .request_timeout(timeout)
            .max_request_size(MAX_MESSAGE)
            .max_response_size(MAX_MESSAGE)
            .build(&url)
            .map_err(|error| Error::Argument(format!("--rpc {url}: {error}")))?;
        Ok(Self { client, url })
    }

    /// Address of the node.
    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Calls a method. The error is meant for the user.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        params: ArrayParams,
    ) -> Result<T, Error> {
        self.request(method, params).await.map_err(|error| self.explain(error))
    }

    /// Like [`Self::call`], for a method that older nodes do not have.
    pub(super) async fn call_recent<T: DeserializeOwned>(
        &self,
        method: &str,
        params: ArrayParams,
    ) -> Result<T, Error> {
        self.request(method, params).await.map_err(|error| match &error {
            ClientError::Call(refusal) if is_unknown_method(refusal) => {
                let url = &self.url;
                Error::Argument(format!(
                    "the node at {url} is older than this command: update it, or name another node with --rpc"
                ))
            }
            _ => self.explain(error),
        })
    }

    /// Reads a storage value at a block, or at the best one.
    pub(super) async fn read<T: Decode>(
        &self,
        key: &[u8],
        at: Option<Hash>,
    ) -> Result<Option<T>, Error> {
        let key = Bytes(key.to_vec());
        let params = at.map_or_else(|| rpc_params![&key], |at| rpc_params![&key, at]);
        let value: Option<Bytes> = self.call("state_getStorage", params).await?;
        let decoded = value.map(|bytes| T::decode(&mut bytes.0.as_slice())).transpose();
        decoded.map_err(|_| Error::unreadable_state())
    }

    /// The last 32 bytes of each storage key with a prefix, of at most 1,000.
    pub(super) async fn key_endings(&self, prefix: &[u8]) -> Result<Vec<[u8; 32]>, Error> {
        let params = rpc_params![Bytes(prefix.to_vec()), MAX_KEYS];
        let keys: Vec<Bytes> = self.call("state_getKeysPaged", params).await?;
        Ok(keys.iter().filter_map(|key| key.last_chunk().copied()).collect())
    }

    /// Header of the best block.
    pub(super) async fn best_header(&self) -> Result<Header, Error> {
        self.call("chain_getHeader", rpc_params![]).await
    }

    /// Header of the last finalised block.
    pub(super) async fn finalized_header(&self) -> Result<Header, Error> {
        let hash: Hash = self.call("chain_getFinalizedHead", rpc_params![]).await?;
        self.call("chain_getHeader", rpc_params![hash]).await
    }

    /// Like `call`, but returns the client's error, so that the caller can distinguish failures.
    pub(super) async fn request<T: DeserializeOwned>(
        &self,
        method: &str,
        params: ArrayParams,
    ) -> Result<T, ClientError> {
        // Only an HTTPS front limits the rate. At a node's own port, 429 means that it has no connection left.
        let mut retries = if self.url.starts_with("https://") { RETRIES } else { 0 };
        loop {
            match self.client.request(method, params.clone()).await {
                Err(error) if retries > 0 && http_status(&error) == Some(429) => retries -= 1,
                result => return result,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// The error of a request for the user.
    pub(super) fn explain(&self, error: ClientError) -> Error {
        let url = self.url.clone();
        match error {
            ClientError::Call(refusal) if is_unsafe(refusal.code(), refusal.message()) => {
                Error::Unsafe
            }
            ClientError::Call(refusal) => Error::Refused(refusal.message().to_owned()),
            source => match http_status(&source) {
                Some(403) => Error::WrongHost { url },
                Some(429) => Error::NoConnectionLeft { url },
                Some(405) => {
                    let reason =
                        "it takes no calls; an HTTPS front needs json_rpc = true in [http]";
                    Error::Unreachable { url, source: Box::new(ClientError::Custom(reason.into())) }
                }
                _ => Error::Unreachable { url, source: Box::new(source) },
            },
        }
    }
}

/// Whether the node refuses a method to this client because it is unsafe. Substrate has no error
/// code of its own for that.
pub(super) fn is_unsafe(code: i32, message: &str) -> bool {
    code == METHOD_NOT_FOUND_CODE && message.contains("unsafe")
}

/// Whether the node does not have a method at all.
pub(super) fn is_unknown_method(refusal: &ErrorObjectOwned) -> bool {
    refusal.code() == METHOD_NOT_FOUND_CODE && !is_unsafe(refusal.code(), refusal.message())
}

/// The HTTP status with which a node refused a connection.
fn http_status(error: &ClientError) -> Option<u16> {
    let ClientError::Transport(error) = error else { return None };
    match error.downcast_ref::<transport::Error>() {
        Some(transport::Error::Rejected { status_code }) => Some(*status_code),
        _ => None,
    }
}

/// The URL for HTTP requests. The node serves HTTP and WebSocket on one port, and many copied URLs
/// begin with `ws://` or have no scheme.
fn http_url(url: &str) -> String {
    let url = url.trim();
    match url.split_once("://") {
        Some(("ws", rest)) => format!("http://{rest}"),
        Some(("wss", rest)) => format!("https://{rest}"),
        Some(_) => url.to_owned(),
        None => format!("http://{url}"),
    }
}

/// The host of a URL, without brackets.
pub(super) fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?']).next().unwrap_or(rest);
    let with_port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    with_port.map_or(authority, |(host, _)| host).trim_matches(['[', ']'])
}

/// Whether the host of a URL is `localhost` or a loopback address.
pub(super) fn is_loopback(url: &str) -> bool {
    let name = host_of(url);
    name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use jsonrpsee::RpcModule;

    use super::*;
    use crate::fake_node::FakeNode;

    #[test]
    fn common_forms_of_the_url_are_accepted() {
        for (given, url) in [
            ("127.0.0.1:9944", "http://127.0.0.1:9944"),
            (" localhost:9944\n", "http://localhost:9944"),
            ("[::1]:9944", "http://[::1]:9944"),
            ("ws://127.0.0.1:9944", "http://127.0.0.1:9944"),
            ("wss://node.example", "https://node.example"),
            ("https://node.example/rpc", "https://node.example/rpc"),
        ] {
            assert_eq!(http_url(given), url);
            Rpc::new(&ClientArgs::of(given), Duration::from_secs(1)).unwrap();
        }
    }

    #[tokio::test]
    async fn refusals_name_the_remedy() {
        for (status, remedy) in [(403, "ssh -L"), (429, "--rpc-max-connections")] {
            let node = FakeNode::refusing(status).await;
            let error = node.rpc().call::<String>("system_name", rpc_params![]).await.unwrap_err();
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }

    #[tokio::test]
    async fn unsafe_and_unknown_methods_are_distinguished() {
        let mut module = RpcModule::new(());
        module
            .register_method("unsafe", |_, (), _| {
                Err::<(), ErrorObjectOwned>(sc_rpc_api::UnsafeRpcError.into())
            })
            .unwrap();
        let node = FakeNode::start(module).await;
        let rpc = node.rpc();
        let refused =
            async |method| rpc.call_recent::<()>(method, rpc_params![]).await.unwrap_err();
        assert!(matches!(refused("unsafe").await, Error::Unsafe));
        assert!(refused("other").await.to_string().contains("update it"));
    }
}
