//! Makes the node of this machine a member: takes the invitation's UNIT, binds its key, registers its room, and takes
//! a validator's seat. Each step looks at the chain first, so all can be repeated.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use clap::Args;
use jsonrpsee::{core::ClientError, rpc_params};
use nsn_runtime::{AccountId, Balance, BlockNumber, catalogue::StorageNode};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    seat,
    token::{InvitationState, Token},
    uploads::UploadAdvice,
};
use crate::{
    Error,
    api::SpecificationPiece,
    doctor, peer, print_as, print_remark,
    rpc::{ClientArgs, DEFAULT_URL, Rpc, answers::Problem},
    storage::{self, Target},
    submission::Submission,
    text::{escape, units, units_left},
    tx::{Chain, Signer},
};

/// Time for a new node to find its chain, and again to get its certificate and be listed.
const SETTLING_TIME: Duration = Duration::from_secs(120);

/// Interval at which the node is asked meanwhile.
const INTERVAL: Duration = Duration::from_secs(1);

/// Checks of `doctor` that fail on a validator until it has its seat.
const SEAT_CHECKS: &[&str] = &["session_keys_missing", "validator_removed"];

/// More than the fees of all calls.
const FEES: Balance = nsn_runtime::UNIT / 100;

/// What a node does for the network. It needs at least one of the two, unless it joins as a validator or for uploads.
#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = true)]
pub struct Roles {
    /// Run a relay, which serves viewers from a cache.
    #[arg(long)]
    pub relay: bool,

    /// Run a storage node that offers this much disk space, such as 1TiB. The size is rounded down
    /// to a multiple of 64 GiB.
    #[arg(
        long = "capacity",
        visible_alias = "room",
        value_name = "SIZE",
        value_parser = storage::parse_room
    )]
    pub room: Option<u32>,

    /// Disk space for unfinished uploads in bytes, if the node takes uploads. Only `network join` has this option.
    #[arg(skip)]
    pub uploads: Option<u64>,
}

impl Roles {
    /// Whether the node is a relay. One that takes uploads is, since its partners and the upload worker need that.
    pub fn is_relay(self) -> bool {
        self.relay || self.uploads.is_some()
    }

    /// Whether the node stores films.
    pub fn is_super_node(self) -> bool {
        self.room.is_some() || self.uploads.is_some()
    }

    /// Whether the node serves video, and so needs HTTPS.
    pub fn serves_video(self) -> bool {
        self.is_relay() || self.is_super_node()
    }
}

/// The steps on the chain for the node of this machine.
pub struct Enrolment {
    /// The account that the node is bound to.
    pub signer: Signer,
    /// What the node does.
    pub roles: Roles,
    /// Whether the node takes a validator's seat. The founder has one from the first block.
    pub takes_seat: bool,
    /// The invitation; `None` for the founder.
    pub token: Option<Token>,
    /// A block at which the account has its UNIT; 0 until [`Self::prepare`] knows one. A new node's blocks
    /// can be recent and still be older than that.
    pub funded_at: BlockNumber,
    /// Whether JSON is printed, and nothing else.
    pub json: bool,
}

/// The PeerId of the node that runs on this machine with the default port.
pub async fn running_peer() -> Option<String> {
    let rpc = ClientArgs::of(DEFAULT_URL).rpc().ok()?;
    rpc.request("system_localPeerId", rpc_params![]).await.ok()
}

/// Whether a node runs on this machine with the default port, and has a peer in the block network.
pub async fn has_block_peer() -> bool {
    let Ok(rpc) = ClientArgs::of(DEFAULT_URL).rpc() else { return false };
    let health: Value = rpc.request("system_health", rpc_params![]).await.unwrap_or_default();
    health.get("peers").is_some_and(|peers| *peers != 0)
}

/// Whether a node runs on this machine with the default port, and reports a problem of this kind.
pub async fn has_problem(kind: &str) -> bool {
    let Ok(rpc) = ClientArgs::of(DEFAULT_URL).rpc() else { return false };
    let problems: Vec<Problem> =
        rpc.request("node_v1_problems", rpc_params![]).await.unwrap_or_default();
    problems.iter().any(|problem| problem.kind == kind)
}

impl Enrolment {
    /// Prints a step for people.
    pub fn remark(&self, line: &str) {
        if !self.json {
            print_remark(escape(line));
        }
    }

    /// Takes the UNIT through the inviting node, before anything on this machine is changed.
    ///
    /// # Errors
    /// If the account cannot pay the deposits afterwards, or may not take the seat.
    pub async fn prepare(&mut self) -> Result<(), Error> {
        let Some(token) = &self.token else { return Ok(()) };
        let chain = Chain::connect_to_change(&token.url(), None).await?;
        if self.takes_seat {
            seat::check(&chain, self.signer.account()).await?;
        }
        let was_open = self.redeem(&chain).await?;

        let deposits = chain.deposits();
        let room = deposits.unit.saturating_mul(self.roles.room.unwrap_or(0).into());
        let keys = if self.takes_seat { deposits.session_keys } else { 0 };
        let needed =
            deposits.binding.saturating_add(room).saturating_add(keys).saturating_add(FEES);
        let free = chain.account_info(self.signer.account()).await?.data.free;
        if free >= needed {
            self.funded_at = chain.rpc().best_header().await?.number;
            return Ok(());
        }

        let reason = if was_open { "was too small" } else { "was used or taken back" };
        Err(Error::Argument(format!(
            "the invitation {reason}: the account has {} UNIT, and this node needs {}; ask for another token",
            units_left(free),
            units(needed)
        )))
    }

    /// Checks that a member may take a seat, before its node is restarted as a validator.
    ///
    /// # Errors
    /// If it may not, or neither its node nor the inviting one answers.
    pub async fn check_seat(&self) -> Result<(), Error> {
        let url = match &self.token {
            Some(token) if !has_block_peer().await => token.url(),
            _ => DEFAULT_URL.to_owned(),
        };
        seat::check(&Chain::connect(&url).await?, self.signer.account()).await
    }

    /// Enrols the running node, and prints the address of its film page. `keys` is the folder of the node's keys.
    ///
    /// # Errors
    /// If a call fails, or `doctor` finds a problem in the end.
    pub async fn run(&self, keys: &Path) -> Result<(), Error> {
        let chain = connect(self.funded_at).await?;
        self.redeem(&chain).await?;

        let target = storage::target(chain.rpc(), None).await?;
        let peer_id = target.peer.to_string();
        let account = self.signer.account();
        if storage::binding_of(&chain, &target.key).await?.is_none_or(|it| it.account != *account) {
            self.submit(&chain, peer::binding(&chain, account.clone()).await?).await?;
        }
        if let Some(units) = self.roles.room {
            self.register(&chain, target, units).await?;
        }

        let url = Box::pin(self.settle(&chain)).await?;
        // Last, since finality may need this node from then on.
        if self.takes_seat
            && let Some(claim) = Box::pin(seat::claim(&chain, account)).await?
        {
            self.submit(&chain, claim).await?;
        }

        let uploads =
            self.roles.uploads.and(url.as_deref()).map(|url| UploadAdvice::new(url, account));
        let json = json!({ "chain": chain.name(), "peer_id": peer_id, "account": account, "url": url, "uploads": uploads });
        let Some(url) = url else {
            self.remark(&format!("this node is a member of {}; its PeerId is", chain.name()));
            return Ok(print_as(self.json, json, escape(&peer_id))?);
        };
        self.remark(&format!("this node is a member of {}; its film page is", chain.name()));
        print_as(self.json, json, escape(&url))?;

        for step in uploads.iter().flat_map(|advice| &advice.next_steps) {
            self.remark(step);
        }
        if self.token.is_none() {
            self.remark(&format!(
                "back up {0}/keystore and {0}/network now, and your key files. Until there are four validators, the chain can end for good with this machine; while it is alone, also save {0}/paritydb. See docs/backup.md",
                keys.display()
            ));
            let rpc = url.trim_end_matches('/');
            self.remark(&format!("invite the next machine with `nsn-node network invite NAME --key-file FILE --rpc {rpc}`; see docs/network.md"));
        }
        Ok(())
    }

    /// Returns whether the invitation was still open.
    async fn redeem(&self, chain: &Chain) -> Result<bool, Error> {
        let Some(token) = &self.token else { return Ok(false) };
        let is_open = token.state(chain).await? == InvitationState::Open;
        if is_open {
            token.redeem(chain, self.signer.account()).await?;
            self.remark(&format!("{} has got the UNIT of the invitation", self.signer.account()));
        }
        Ok(is_open)
    }

    async fn register(&self, chain: &Chain, target: Target, units: u32) -> Result<(), Error> {
        if registered_units(chain, &target.key).await? == Some(units) {
            return Ok(());
        }

        let room = retry(async || chain.rpc().call("storage_v1_room", rpc_params![]).await).await?;
        let note = storage::check_room(units, room, false).map_err(|text| {
            Error::Argument(text.replace("--force", "`storage register --force`"))
        })?;
        if let Some(note) = note {
            self.remark(&note);
        }
        self.submit(chain, storage::registration(chain, target, units).await).await
    }

    async fn submit(&self, chain: &Chain, submission: Submission) -> Result<(), Error> {
        chain.submit(&self.signer, submission.call, submission.amount).await?;
        self.remark(&submission.done);
        Ok(())
    }

    /// Waits until the node has no problem. If it serves video, also waits for HTTPS, and returns the address of
    /// its film page.
    async fn settle(&self, chain: &Chain) -> Result<Option<String>, Error> {
        let needs_url = self.roles.serves_video();
        let certificate = if needs_url { "for the certificate, and " } else { "" };
        self.remark(&format!("waiting {certificate}for the checks of `nsn-node doctor`"));

        let rpc = chain.rpc();
        let ignored = if self.takes_seat { SEAT_CHECKS } else { &[] };
        let deadline = Instant::now() + SETTLING_TIME;
        loop {
            let url = if needs_url { https_url(rpc, deadline).await? } else { None };
            let concerns = doctor::concerns(rpc, ignored).await?;
            let is_settled = !concerns.has_problem && url.is_some() == needs_url;
            if !is_settled && Instant::now() < deadline {
                sleep(INTERVAL).await;
                continue;
            }

            concerns.lines.iter().for_each(|line| self.remark(line));
            return is_settled.then(|| url.map(|url| format!("{url}/"))).ok_or_else(|| {
                Error::Argument("the node is set up and runs, but has a problem or no certificate yet: do what `nsn-node doctor` says, and repeat this command".into())
            });
        }
    }
}

/// The node's HTTPS address; `None` until it has a certificate. A request that times out is repeated until `deadline`:
/// for its first answer, the node encodes the specification at a low priority, which takes long on a busy machine.
async fn https_url(rpc: &Rpc, deadline: Instant) -> Result<Option<String>, Error> {
    loop {
        match rpc.request::<SpecificationPiece>("network_v1_specification", rpc_params![0]).await {
            Ok(piece) => return Ok(piece.url),
            Err(ClientError::RequestTimeout) if Instant::now() < deadline => {}
            Err(error) => return Err(rpc.explain(error)),
        }
    }
}

/// The capacity of a storage node in units; `None` unless it is registered and not retired. This asks the chain,
/// since the node's own status lags behind it by some seconds.
async fn registered_units(chain: &Chain, key: &[u8; 32]) -> Result<Option<u32>, Error> {
    let Some(binding) = storage::binding_of(chain, key).await? else { return Ok(None) };
    let page = (binding.index.checked_sub(1), 1_u32);
    let nodes: Vec<StorageNode<AccountId>> =
        chain.call_runtime("CatalogueApi_storage_nodes", &page).await?;
    Ok(nodes.first().filter(|node| node.key == *key && node.until.is_none()).map(|node| node.units))
}

/// Connects to the node once it has the block `needed`, and blocks would take its calls.
async fn connect(needed: BlockNumber) -> Result<Chain, Error> {
    retry(async || {
        let chain = Chain::connect_to_change(DEFAULT_URL, None).await?;

        let best = chain.rpc().best_header().await?.number;
        if best < needed {
            return Err(Error::Argument(format!(
                "the node does not get the chain's blocks; it has {best} of {needed}: `nsn-node doctor` says why"
            )));
        }
        Ok(chain)
    })
    .await
}

/// Repeats a request that fails while the node starts.
async fn retry<T>(attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Instant::now() + SETTLING_TIME;
    loop {
        match attempt().await {
            Err(Error::Argument(_) | Error::Refused(_)) if Instant::now() < deadline => {
                sleep(INTERVAL).await
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
    };

    use jsonrpsee::RpcModule;

    use super::*;
    use crate::fake_node::FakeNode;

    const URL: &str = "https://one.example";

    /// Asks for the address of a node that never answers its first request.
    async fn url_of_busy_node(deadline: Instant) -> Result<Option<String>, Error> {
        let was_asked = Arc::new(AtomicBool::new(false));
        let mut module = RpcModule::new(());
        let answer = move |_, _, _| {
            let is_first = !was_asked.swap(true, Ordering::Relaxed);
            async move {
                if is_first {
                    pending::<()>().await;
                }
                json!({ "hash": "", "text": "", "url": URL, "overlay_bootnodes": [] })
            }
        };
        module.register_async_method("network_v1_specification", answer).unwrap();

        let node = FakeNode::start(module).await;
        let rpc = Rpc::new(&node.args(), Duration::from_millis(200)).unwrap();
        https_url(&rpc, deadline).await
    }

    #[tokio::test]
    async fn busy_node_is_asked_again_until_the_deadline() {
        let in_time = url_of_busy_node(Instant::now() + SETTLING_TIME).await;
        assert_eq!(in_time.unwrap().as_deref(), Some(URL));

        let too_late = url_of_busy_node(Instant::now()).await;
        assert!(matches!(too_late, Err(Error::Unreachable { .. })), "{too_late:?}");
    }

    #[tokio::test]
    async fn stopped_node_is_reported_at_once() {
        let rpc = FakeNode::stopped().rpc();
        let deadline = Instant::now() + SETTLING_TIME;

        assert!(matches!(https_url(&rpc, deadline).await, Err(Error::Unreachable { .. })));
        assert!(Instant::now() < deadline);
    }
}
