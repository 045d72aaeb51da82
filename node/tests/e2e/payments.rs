//! Commands that sign through a node that lies. Each story has an account of its own, so they share a chain.

use std::{
    process::{Command, Output},
    sync::{Arc, Mutex},
};

use futures::future::join_all;
use jsonrpsee::{
    RpcModule,
    core::{ClientError, RpcResult, client::ClientT as _},
    http_client::HttpClient,
    rpc_params,
    server::{Server, ServerHandle},
    types::ErrorObjectOwned,
};
use nsn_runtime::{AccountId, Balance, Runtime, UNIT};
use serde_json::{Value, json};
use sp_keyring::Sr25519Keyring::{self, Alice, AliceStash, Bob, Charlie, Dave, Eve, Ferdie};

use crate::harness::{
    NODE, Node, Setup, TIMEOUT, decoded, key_file, make_file, run, signed, stdout, until,
};

const SUBMIT: &str = "author_submitExtrinsic";

/// Number of submissions after which a proxy stops lying.
const LIES: usize = 3;

/// A server between commands and their node.
struct Proxy {
    url: String,
    submitted: Arc<Mutex<Vec<Value>>>,
    _server: ServerHandle,
}

/// A request at a [`Proxy`].
struct Request {
    method: &'static str,
    params: Vec<Value>,
    /// The transactions that the proxy has got, with that of this request.
    submitted: Vec<Value>,
    node: HttpClient,
}

impl Request {
    async fn ask(&self, method: &str, params: &[Value]) -> RpcResult<Value> {
        self.node.request(method, params.to_vec()).await.map_err(|error| match error {
            ClientError::Call(error) => error,
            error => refusal(&error.to_string()),
        })
    }

    async fn forward(&self) -> RpcResult<Value> {
        self.ask(self.method, &self.params).await
    }
}

impl Proxy {
    async fn start<F: Future<Output = RpcResult<Value>> + Send + 'static>(
        node: &Node,
        answer: impl Fn(Request) -> F + Clone + Send + Sync + 'static,
    ) -> Self {
        let submitted = Arc::new(Mutex::new(Vec::<Value>::new()));
        let mut module = RpcModule::new(HttpClient::builder().build(&node.rpc_url).unwrap());
        for method in node.query("rpc_methods").await["methods"].as_array().unwrap() {
            let method: &'static str = method.as_str().unwrap().to_owned().leak();
            let answer = answer.clone();
            let submitted = Arc::clone(&submitted);
            let registered = module.register_async_method(method, move |params, node, _| {
                let params: Vec<Value> = params.parse().unwrap_or_default();
                let mut submitted = submitted.lock().unwrap();
                if method == SUBMIT {
                    submitted.push(params[0].clone());
                }
                answer(Request {
                    method,
                    params,
                    submitted: submitted.clone(),
                    node: (*node).clone(),
                })
            });
            registered.unwrap();
        }

        let server = Server::builder().build("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", server.local_addr().unwrap());
        Self { url, submitted, _server: server.start(module) }
    }

    fn submitted(&self) -> Vec<Value> {
        self.submitted.lock().unwrap().clone()
    }
}

fn refusal(reason: &str) -> ErrorObjectOwned {
    ErrorObjectOwned::owned(1010, "Invalid Transaction", Some(reason))
}

/// An account that sends 5 UNIT at a time to a new one.
struct Payer<'a> {
    node: &'a Node,
    key: String,
    recipient: AccountId,
}

impl<'a> Payer<'a> {
    fn new(node: &'a Node, account: Sr25519Keyring) -> Self {
        let key = key_file(node.base.parent().unwrap(), account).display().to_string();
        Self { node, key, recipient: rand::random::<[u8; 32]>().into() }
    }

    fn command(&self, proxy: &Proxy) -> tokio::process::Command {
        let mut command = Command::new(&*NODE);
        command.args(["account", "send", &self.recipient.to_string(), "5"]);
        command.args(["--key-file", &self.key, "--rpc", &proxy.url]);
        // As with a node on another machine, and for a user who can write nowhere.
        command.env_clear().env("NSN_TRUST_METADATA", "0").env("TMPDIR", "/nonexistent");
        command.into()
    }

    async fn send(&self, proxy: &Proxy) -> Output {
        self.command(proxy).kill_on_drop(true).output().await.unwrap()
    }

    /// The UNIT that the recipient has got.
    async fn paid(&self) -> Balance {
        type Account =
            frame_system::AccountInfo<u32, <Runtime as frame_system::Config>::AccountData>;
        let key = frame_system::Account::<Runtime>::hashed_key_for(&self.recipient);
        let stored = self.node.call("state_getStorage", rpc_params![sp_core::Bytes(key)]).await;
        let account: Account = codec::Decode::decode(&mut decoded(&stored).as_slice()).unwrap();
        account.data.free / UNIT
    }
}

/// The node executes each transaction, but says that it has refused it.
async fn false_refusals(payer: Payer<'_>, reason: &'static str) -> Balance {
    let proxy = Proxy::start(payer.node, move |request| async move {
        let answer = request.forward().await;
        let is_lying = request.method == SUBMIT && request.submitted.len() <= LIES;
        if is_lying { Err(refusal(reason)) } else { answer }
    });

    stdout(payer.send(&proxy.await).await);
    payer.paid().await
}

/// The node executes the first transaction, but shows it with another amount. Returns the exit status too.
async fn forged_rival(payer: Payer<'_>) -> (Balance, Option<i32>) {
    let proxy = Proxy::start(payer.node, |request| async move {
        let answer = request.forward().await?;
        let Some(first) = request.submitted.first() else { return Ok(answer) };

        let mut forged = decoded(first);
        *forged.last_mut().unwrap() += 1;
        let forged = json!(sp_core::Bytes(forged)).to_string();
        Ok(answer.to_string().replace(&first.to_string(), &forged).parse().unwrap())
    });

    let status = payer.send(&proxy.await).await.status.code();
    (payer.paid().await, status)
}

/// The same payment of another command, as from another machine, gets into the pool a moment earlier.
async fn true_rival(payer: Payer<'_>) -> Balance {
    let proxy = Proxy::start(payer.node, |request| async move {
        match (request.method, request.submitted.as_slice()) {
            (SUBMIT, [_]) => Err(refusal("kept for later")),
            (SUBMIT, [rival, loser, ..]) if request.params[0] == *loser => {
                let _ = request.ask(SUBMIT, std::slice::from_ref(rival)).await;
                Err(refusal("The transaction has too low priority"))
            }
            _ => request.forward().await,
        }
    });
    let proxy = proxy.await;

    assert!(!payer.send(&proxy).await.status.success());
    stdout(payer.send(&proxy).await);
    payer.paid().await
}

/// The node submits the transaction for whose fee it is asked. Returns whether its pool takes that.
async fn fee_query_pays(payer: Payer<'_>) -> bool {
    let proxy = Proxy::start(payer.node, |request| async move {
        if request.method == "payment_queryInfo"
            && request.ask(SUBMIT, &request.params[..1]).await.is_ok()
        {
            return Err(refusal("paid"));
        }
        request.forward().await
    });
    !payer.send(&proxy.await).await.status.success()
}

/// A command is killed while it has its turn. Three others then ask nodes that do not see each other's pools.
async fn separate_pools(node: &Node, account: Sr25519Keyring) -> Balance {
    let proxy = Proxy::start(node, move |request| async move {
        match request.method {
            SUBMIT => {
                if request.submitted.len() > 1 {
                    let _ = request.forward().await;
                }
                Ok(json!(sp_core::H256::zero()))
            }
            "author_pendingExtrinsics" => Ok(json!([])),
            "system_accountNextIndex" => {
                let account = sp_core::Bytes(account.to_raw_public_vec());
                let params = [json!("AccountNonceApi_account_nonce"), json!(account)];
                Ok(json!(decoded(&request.ask("state_call", &params).await?)[0]))
            }
            _ => request.forward().await,
        }
    });
    let proxy = proxy.await;
    let payer = Payer::new(node, account);

    let mut holder = payer.command(&proxy).kill_on_drop(true).spawn().unwrap();
    until(TIMEOUT, "a transaction", async || proxy.submitted().pop()).await;
    holder.kill().await.unwrap();

    for output in join_all([&proxy; 3].map(|proxy| payer.send(proxy))).await {
        stdout(output);
    }
    payer.paid().await
}

/// The node hides a registration, so that each new one fails and costs a fee. Returns the number of tries.
async fn hidden_registration(node: &Node, account: Sr25519Keyring) -> usize {
    let key = key_file(node.base.parent().unwrap(), account);
    let film = key.with_extension("mp4");
    make_file(&film, 1000);
    let publish =
        ["content", "publish", film.to_str().unwrap(), "--register", key.to_str().unwrap()];

    signed(node, &["peer", "bind"], &key).await.unwrap();
    signed(node, &["storage", "register", "--units", "1"], &key).await.unwrap();
    // Identical commands that are no payments both succeed.
    for output in join_all([node.run(&publish), node.run(&publish)]).await {
        stdout(output);
    }

    let proxy = Proxy::start(node, |request| async move {
        let is_lying = request.submitted.len() < LIES
            && request.params.first().is_some_and(|it| it == "CatalogueApi_content");
        if is_lying { Ok(json!("0x00")) } else { request.forward().await }
    });
    let proxy = proxy.await;
    run(&[&publish[..], &["--rpc", &proxy.url]].concat()).await;
    proxy.submitted().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_pays_once_whatever_its_node_answers() {
    let node = Node::start(&Setup::origin());
    node.shard_addr().await;
    let payer = |account| Payer::new(&node, account);

    let (outdated, bad_signature, forged, rival, fee_query, pools, registrations) = tokio::join!(
        false_refusals(payer(Alice), "Transaction is outdated"),
        false_refusals(payer(Bob), "Transaction has a bad signature"),
        forged_rival(payer(Charlie)),
        true_rival(payer(Dave)),
        fee_query_pays(payer(AliceStash)),
        separate_pools(&node, Eve),
        hidden_registration(&node, Ferdie),
    );
    assert_eq!(
        json!({
            "outdated": outdated, "bad signature": bad_signature, "forged rival": forged, "true rival": rival,
            "fee query pays": fee_query, "separate pools": pools, "registrations": registrations,
        }),
        json!({
            "outdated": 5, "bad signature": 5, "forged rival": [5, 3], "true rival": 10,
            "fee query pays": false, "separate pools": 15, "registrations": 1,
        }),
    );
}
