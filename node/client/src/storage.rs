//! `nsn-node storage`: registers a super-node as a storage node, which keeps contents for others.

mod other_chains;
pub(crate) mod status;

use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use jsonrpsee::{core::ClientError, rpc_params};
use libp2p::PeerId;
use nsn_base::input::parse_peer;
use nsn_p2p::identity::key_of;
use nsn_primitives::{
    limits::{Ceiling, Limits},
    parse_size,
};
use nsn_runtime::{
    BlockNumber, Runtime, RuntimeCall,
    catalogue::{MAX_UNITS, UNIT_BYTES},
};
use serde_json::{Value, json};
use sp_core::crypto::Ss58Codec as _;
use tokio::time::{sleep, timeout};

use super::{
    Error,
    api::code,
    catalogue, limits,
    rpc::{
        ClientArgs, Rpc,
        answers::{Overlay, Shards},
    },
    submission::{Session, SignArgs, Submission},
    text::{count, exact_units, size},
    tx::Chain,
};

/// Time for which `storage register` waits until the node knows of its registration.
const KNOWN_WITHIN: Duration = Duration::from_secs(20);

/// Subcommands of `nsn-node storage`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Register the running super-node as a storage node, or raise its capacity.
    ///
    /// The chain then assigns contents to the node, and pays rent for them. Bind the node to your
    /// account first, with `nsn-node peer bind`. You pay a deposit, which you can claim back after
    /// the node has retired.
    Register(Register),

    /// Retire a storage node, so that it gets no more contents.
    ///
    /// Leave the node running for the time that the command prints, so that other nodes can copy
    /// its contents.
    Retire(Change),

    /// Collect the rent that the node has earned, and its deposit once it has retired.
    Claim(Change),

    /// Show what the storage node has stored and earned, and any problems.
    ///
    /// With --json, the output is `null` if the node is not a storage node.
    Status(ClientArgs),

    /// List the contents that the running node has fetched for another chain, or delete them.
    OtherChains(other_chains::OtherChains),
}

/// `storage register`.
#[derive(Debug, Args)]
pub struct Register {
    /// Disk space to offer, such as 512GiB or 2TiB. The size is rounded down to a multiple of 64
    /// GiB.
    ///
    /// You can raise the capacity at any time. To lower it, retire the node first.
    #[arg(
        long = "capacity",
        visible_alias = "room",
        value_name = "SIZE",
        value_parser = parse_room,
        required_unless_present = "units"
    )]
    room: Option<u32>,

    /// Older form of --capacity: N times 64 GiB.
    #[arg(
        long,
        value_name = "N",
        value_parser = value_parser!(u32).range(1..=i64::from(MAX_UNITS)),
        conflicts_with = "room",
        hide_short_help = true
    )]
    units: Option<u32>,

    /// Register more capacity than the disk has now. You lose rent for contents that do not fit.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    sign: SignArgs,
}

/// `storage retire`, `storage claim` and `peer unbind`.
#[derive(Debug, Args)]
pub struct Change {
    /// PeerId or key of the node, if it no longer runs [default: the node at --rpc].
    #[arg(long, value_name = "PEER_ID", value_parser = parse_peer)]
    pub(super) peer: Option<PeerId>,

    #[command(flatten)]
    pub(super) sign: SignArgs,
}

/// A node, and the key by which the chain knows it.
pub(super) struct Target {
    pub(super) peer: PeerId,
    pub(super) key: [u8; 32],
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Register(command) => command.run().await,
            Self::Retire(Change { peer, sign }) => retire(*peer, sign).await,
            Self::Claim(Change { peer, sign }) => claim(*peer, sign).await,
            Self::Status(node) => status::run(node).await,
            Self::OtherChains(command) => command.run().await,
        }
    }
}

impl Register {
    async fn run(&self) -> Result<(), Error> {
        let units = self.room.or(self.units).unwrap_or_default();
        let session = self.sign.connect().await?;
        let Target { peer, key } = target(session.chain.rpc(), None).await?;
        let rpc = session.chain.rpc();
        check_super_node(rpc).await?;
        match rpc.request("storage_v1_room", rpc_params![]).await {
            Ok(room) => {
                if let Some(note) = check_room(units, room, self.force).map_err(Error::Argument)? {
                    session.remark(&note);
                }
            }
            // The node is loading its index.
            Err(ClientError::Call(refusal))
                if refusal.code() == code::SERVICE_DOWN && !self.force =>
            {
                return Err(Error::Refused(refusal.message().to_owned()));
            }
            // Nodes of earlier versions do not name their capacity.
            Err(_) => {}
        }
        if let Ok(limits) = rpc.request::<Limits>("relay_v1_limits", rpc_params![]).await
            && let Some(note) = limits.stored_bytes.and_then(|ceiling| check_index(units, &ceiling))
        {
            session.remark(&note);
        }
        check_binding(&session, peer, &key).await?;
        let submission = registration(&session.chain, Target { peer, key }, units).await;
        session.submit(submission).await?;
        // The node learns of it from a later finalised block, and the next command relies on that.
        let is_known = async {
            let status = async || rpc.request::<Value>("storage_v1_status", rpc_params![]).await;
            while status().await.is_ok_and(|status| status.get("units") != Some(&units.into())) {
                sleep(Duration::from_millis(200)).await;
            }
        };
        if session.signer.is_some() {
            let _ = timeout(KNOWN_WITHIN, is_known).await;
        }
        Ok(())
    }
}

/// The call that gives a storage node so many units of room.
pub(super) async fn registration(
    chain: &Chain,
    Target { peer, key }: Target,
    units: u32,
) -> Submission {
    let locked = status::earnings(chain.rpc(), &key).await.map_or(0, |it| it.deposit);
    let deposit = chain.deposits().unit;
    let room = size(UNIT_BYTES.saturating_mul(units.into()));
    let call = pallet_catalogue::Call::register_node { key, units };
    Submission {
        call: RuntimeCall::Catalogue(call),
        amount: deposit.saturating_mul(units.into()).saturating_sub(locked),
        done: format!("{peer} keeps contents for others, up to {room}"),
        fields: vec![("peer_id", json!(peer.to_string())), ("units", json!(units))],
    }
}

/// Parses a size into the number of whole units of room that it has.
pub(super) fn parse_room(text: &str) -> Result<u32, String> {
    let units = u32::try_from(parse_size(text)? / UNIT_BYTES).ok();
    let units = units.filter(|units| (1..=MAX_UNITS).contains(units));
    units.ok_or_else(|| {
        format!("the capacity {text} is out of range: choose a size from 64GiB to 4096TiB")
    })
}

/// Compares `units` with the `room` of the disk in bytes. Returns a note if the disk is too small, but the
/// node may be registered: with `force`, or with the one unit that a storage node has at least.
pub(super) fn check_room(units: u32, room: u64, force: bool) -> Result<Option<String>, String> {
    let offered = UNIT_BYTES.saturating_mul(units.into());
    let lack = format!("the node's disk has room for {}, not for {}", size(room), size(offered));
    match (room / UNIT_BYTES).max(1) {
        _ if offered <= room => Ok(None),
        most if force || u64::from(units) <= most => {
            Ok(Some(format!("note: {lack}; the node earns less if its films do not fit")))
        }
        most => Err(format!(
            "{lack}: use --capacity {}GiB, or --force if you add disk space soon",
            most * (UNIT_BYTES >> 30)
        )),
    }
}

/// Returns a note if the index of the node's origin is too small for `units`.
fn check_index(units: u32, ceiling: &Ceiling) -> Option<String> {
    let offered = UNIT_BYTES.saturating_mul(units.into());
    (ceiling.is_bound_by_index() && ceiling.value < offered).then(|| {
        format!(
            "note: the node can store only about {} of {}, limited by {}: {}",
            size(ceiling.value),
            size(offered),
            limits::name(ceiling),
            limits::cure(ceiling),
        )
    })
}

async fn retire(peer: Option<PeerId>, sign: &SignArgs) -> Result<(), Error> {
    let session = sign.connect().await?;
    let Target { peer, key } = target(session.chain.rpc(), peer).await?;
    let grace = catalogue::summary(&session.chain).await?.grace;
    session.remark("copying can take longer than the grace period: before you switch the machine off, `nsn-node network remove` checks that others have its films");
    let submission = Submission {
        call: RuntimeCall::Catalogue(pallet_catalogue::Call::retire_node { key }),
        amount: 0,
        done: format!(
            "{peer} gets no more contents. Leave it running for {}, so that others copy what it has; then `nsn-node storage claim` returns the deposit",
            duration(grace, session.chain.slot_ms())
        ),
        fields: vec![("peer_id", json!(peer.to_string())), ("grace", json!(grace))],
    };
    session.submit(submission).await
}

async fn claim(peer: Option<PeerId>, sign: &SignArgs) -> Result<(), Error> {
    let session = sign.connect().await?;
    let Target { peer, key } = target(session.chain.rpc(), peer).await?;
    let call = RuntimeCall::Catalogue(pallet_catalogue::Call::claim_rent { key });
    let fee = match &session.signer {
        Some(signer) => session.chain.fee_of(signer, call.clone()).await?,
        None => 0,
    };
    let rent = match status::earnings(session.chain.rpc(), &key).await {
        Some(earnings) if earnings.due < fee => format!(
            ": {} UNIT of rent, which is less than the fee of {} UNIT",
            exact_units(earnings.due),
            exact_units(fee)
        ),
        Some(earnings) => format!(": {} UNIT of rent", status::amount(earnings.due)),
        None => String::new(),
    };
    let submission = Submission {
        call,
        amount: 0,
        done: format!("the account has got what {peer} has earned{rent}"),
        fields: vec![("peer_id", json!(peer.to_string()))],
    };
    session.submit(submission).await
}

/// The named node, or else the node that answers.
pub(super) async fn target(rpc: &Rpc, named: Option<PeerId>) -> Result<Target, Error> {
    let peer = match named {
        Some(peer) => peer,
        None => {
            let overlay: Overlay = rpc.call("p2p_v1_status", rpc_params![]).await?;
            let peer = overlay.peer_id.unwrap_or_default().parse();
            peer.map_err(|error| Error::Argument(format!("the node's answer: {error}")))?
        }
    };
    let key = key_of(&peer)
        .ok_or_else(|| Error::Argument(format!("{peer} is not the PeerId of an NSN node")))?;
    Ok(Target { peer, key })
}

async fn check_super_node(rpc: &Rpc) -> Result<(), Error> {
    let service: Result<Shards, Error> = rpc.call("relay_v1_status", rpc_params![]).await;
    match service {
        Ok(Shards { origin: Some(_), .. }) => Ok(()),
        Ok(_) | Err(Error::Refused(_)) => Err(Error::Argument(
            "the node keeps no contents: restart it with --super-node, or check --rpc".into(),
        )),
        Err(error) => Err(error),
    }
}

/// The binding of a node's key to an account, at the best block.
pub(super) async fn binding_of(
    chain: &Chain,
    key: &[u8; 32],
) -> Result<Option<pallet_reputation::BindingOf<Runtime>>, Error> {
    chain.read(&pallet_reputation::Bound::<Runtime>::hashed_key_for(key)).await
}

async fn check_binding(session: &Session, peer: PeerId, key: &[u8; 32]) -> Result<(), Error> {
    let owner = binding_of(&session.chain, key).await?.map(|binding| binding.account);
    let signer = session.signer.as_ref().map(super::tx::Signer::account);
    match owner {
        None => Err(Error::Argument(format!(
            "{peer} is bound to no account: run `nsn-node peer bind` first"
        ))),
        Some(owner) if signer.is_some_and(|signer| *signer != owner) => {
            Err(Error::Argument(format!(
                "{peer} is bound to {}, so only that account can register it",
                owner.to_ss58check()
            )))
        }
        Some(_) => Ok(()),
    }
}

/// The time that a number of blocks takes.
pub(super) fn duration(blocks: BlockNumber, slot_ms: u64) -> String {
    let minutes = u64::from(blocks).saturating_mul(slot_ms).div_ceil(60_000);
    match minutes {
        0..180 => count(minutes, "minute"),
        180..4320 => count(minutes.div_ceil(60), "hour"),
        _ => count(minutes.div_ceil(1440), "day"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn only_super_nodes_can_be_registered() {
        let check = async |status: Value| {
            let node = FakeNode::answering([("relay_v1_status", status)]).await;
            check_super_node(&node.rpc()).await
        };
        check(json!({ "origin": { "contents": 0 } })).await.unwrap();
        let error = check(json!({ "origin": null })).await.unwrap_err().to_string();
        assert!(error.contains("--super-node"), "{error}");
    }

    #[test]
    fn capacity_beyond_the_index_gets_a_note() {
        let ceiling = |limit: &str| Ceiling { value: UNIT_BYTES, limit: limit.into(), possible: 0 };
        assert!(check_index(2, &ceiling("memory")).unwrap().contains("more memory"));
        assert_eq!(check_index(1, &ceiling("memory")), None);
        assert_eq!(check_index(2, &ceiling("disk")), None);
    }

    #[test]
    fn room_is_rounded_down_to_whole_units() {
        assert_eq!(["64GiB", "1TB", "4096TiB"].map(parse_room), [Ok(1), Ok(14), Ok(MAX_UNITS)]);
        for wrong in ["16", "63GiB", "4097TiB"] {
            assert!(parse_room(wrong).unwrap_err().contains("from 64GiB"), "{wrong}");
        }
    }

    #[test]
    fn room_beyond_the_disk_is_refused() {
        assert_eq!(check_room(2, 2 * UNIT_BYTES, false), Ok(None));
        let error = check_room(3, 3 * UNIT_BYTES - 1, false).unwrap_err();
        assert!(error.contains("not for 192.00 GiB: use --capacity 128GiB"), "{error}");
        assert!(check_room(3, UNIT_BYTES, true).unwrap().is_some());
        assert!(check_room(1, 1 << 30, false).unwrap().is_some(), "the least that there is");
    }

    #[test]
    fn time_to_stay_is_readable() {
        let blocks = [20, 1_200, 3_700, 3 * nsn_runtime::DAYS];
        let texts = blocks.map(|blocks| duration(blocks, 3_000));
        assert_eq!(texts, ["1 minute", "60 minutes", "4 hours", "3 days"]);
    }
}
