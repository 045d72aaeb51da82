//! `nsn-node peer`: shows the peers of a node, binds its overlay key to an account, and unbinds it.

mod inspect;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use jsonrpsee::rpc_params;
use nsn_base::input::parse_hex_array;
use nsn_runtime::{AccountId, BlockNumber, Runtime, RuntimeCall};
use serde::Deserialize;
use serde_json::json;
use sp_core::{H256, H512, Pair as _, crypto::Ss58Codec as _, ed25519};

use super::{
    ClientArgs, Error, node_key, parse_account, print_line,
    storage::{Change, Target, binding_of, duration, target},
    submission::{OwnerArgs, Submission},
    tx::Chain,
};

/// Subcommands of `nsn-node peer`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the connected peers of the overlay, with their paths and scores.
    ///
    /// The path is direct, punched (through a NAT), turn or relayed. The reputation is that of the
    /// peer's account on the chain, from 0 to 1,000. A peer whose gossip score is below 0 is in no
    /// mesh.
    List(ClientArgs),

    /// Explain the gossip score of a peer.
    Explain(inspect::Explain),

    /// Bind a running node to your account, so that it shares the account's reputation.
    ///
    /// You pay a deposit, and get it back when you unbind the node.
    Bind(Bind),

    /// Unbind a node from your account, and get the deposit back.
    ///
    /// Run the command once to give notice, and again a week later to end the binding. For a
    /// storage node, run `storage retire` first.
    Unbind(Change),

    /// Sign the proof for a binding offline, with the node key.
    ///
    /// The account then submits `reputation.bindPeer(key, proof)`. For a running node, `peer bind`
    /// does both steps.
    BindProof(BindProof),
}

/// `peer bind`.
#[derive(Debug, Args)]
pub struct Bind {
    #[command(flatten)]
    owner: OwnerArgs,
}

/// `peer bind-proof`.
#[derive(Debug, Args)]
pub struct BindProof {
    /// Address of the account to bind the node to.
    #[arg(
        long = "account-address",
        visible_alias = "account",
        value_name = "ADDRESS",
        value_parser = parse_account
    )]
    account: AccountId,
    /// The node key: a file of 32 bytes or 64 hexadecimal digits
    /// (`BASE/chains/CHAIN/network/secret_ed25519`).
    #[arg(long, value_name = "FILE")]
    node_key_file: PathBuf,
    /// Genesis hash of the chain, hexadecimal (`chain_getBlockHash(0)`).
    #[arg(long, value_name = "HASH")]
    genesis: String,
    /// Number of bindings the account has made so far (`ReputationApi_bind_nonce`).
    #[arg(long, default_value_t = 0)]
    nonce: u32,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Arguments of `reputation.bindPeer`, as `p2p_v1_bindProof` returns them: the node's overlay key, and
/// its signature.
#[derive(Deserialize)]
struct NodeProof {
    key: H256,
    proof: H512,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::List(node) => inspect::list(node).await,
            Self::Explain(command) => command.run().await,
            Self::Bind(command) => bind(&command.owner).await,
            Self::Unbind(command) => unbind(command).await,
            Self::BindProof(command) => command.run(),
        }
    }
}

/// Binds the key of a running node.
async fn bind(owner: &OwnerArgs) -> Result<(), Error> {
    let (session, account) = owner.connect().await?;
    session.submit(binding(&session.chain, account).await?).await
}

/// The call that binds the key of the node behind `chain`.
pub(super) async fn binding(chain: &Chain, account: AccountId) -> Result<Submission, Error> {
    let address = account.to_ss58check();
    let nonce = pallet_reputation::BindNonce::<Runtime>::hashed_key_for(&account);
    let nonce: u32 = chain.read(&nonce).await?.unwrap_or_default();
    let NodeProof { key: H256(key), proof: H512(proof) } =
        chain.rpc().call_recent("p2p_v1_bindProof", rpc_params![&address, nonce]).await?;

    if let Some(binding) = binding_of(chain, &key).await? {
        return Err(Error::Argument(format!(
            "the key of this node is already bound to {}{}",
            binding.account.to_ss58check(),
            if binding.account == account {
                ""
            } else {
                ", which has to run `nsn-node peer unbind` first"
            }
        )));
    }
    let peer_id = nsn_p2p::identity::peer_id_of(&key).map(|id| id.to_string());
    let call = pallet_reputation::Call::bind_peer { key, proof };
    Ok(Submission {
        call: RuntimeCall::Reputation(call),
        amount: chain.deposits().binding,
        done: format!("{} is bound to {address}", peer_id.unwrap_or_default()),
        fields: vec![("account", json!(address)), ("key", json!(H256(key)))],
    })
}

/// Takes the next step that ends a binding.
async fn unbind(Change { peer, sign }: &Change) -> Result<(), Error> {
    let session = sign.connect().await?;
    let chain = &session.chain;
    let Target { peer, key } = target(chain.rpc(), *peer).await?;
    let binding = binding_of(chain, &key).await?;
    let binding =
        binding.ok_or_else(|| Error::Argument(format!("{peer} is bound to no account")))?;
    let address = binding.account.to_ss58check();
    if session.signer.as_ref().is_some_and(|signer| *signer.account() != binding.account) {
        let text = format!("{peer} is bound to {address}, so only that account can unbind it");
        return Err(Error::Argument(text));
    }
    let best = chain.rpc().best_header().await?;
    let wait = |blocks| {
        let time = duration(blocks, chain.slot_ms());
        format!("{peer} stays bound for {time}; then the same command returns the deposit")
    };
    let call =
        next_step(key, binding.leaves, best.number).map_err(|left| Error::Argument(wait(left)))?;
    let is_last = binding.leaves.is_some();
    let done = match is_last {
        true => format!("{peer} is not bound any more, and {address} has its deposit back"),
        false => wait(chain.constant("Reputation", "UnbindDelay")?),
    };
    let fields =
        vec![("account", json!(address)), ("key", json!(H256(key))), ("bound", json!(!is_last))];
    if !is_last {
        session.remark("from now on the node takes no new films: `nsn-node relay stay` on its machine lets it take them again");
    }
    session
        .submit(Submission { call: RuntimeCall::Reputation(call), amount: 0, done, fields })
        .await
}

/// The next call for a binding that can be withdrawn from block `leaves`, or the number of blocks to wait.
fn next_step(
    key: [u8; 32],
    leaves: Option<BlockNumber>,
    best: BlockNumber,
) -> Result<pallet_reputation::Call<Runtime>, BlockNumber> {
    match leaves.map(|leaves| leaves.saturating_sub(best)) {
        None => Ok(pallet_reputation::Call::unbind_peer { key }),
        Some(0) => Ok(pallet_reputation::Call::withdraw { key }),
        Some(left) => Err(left),
    }
}

impl BindProof {
    fn run(&self) -> Result<(), Error> {
        let NodeProof { key, proof } = self.sign()?;
        if self.json {
            print_line(json!({ "key": key, "proof": proof, "nonce": self.nonce }))?;
        } else {
            print_line(format_args!("key    {key:#x}"))?;
            print_line(format_args!("proof  {proof:#x}"))?;
            print_line(
                "submit reputation.bindPeer(key, proof) from the account; neither value is secret",
            )?;
        }
        Ok(())
    }

    fn sign(&self) -> Result<NodeProof, Error> {
        let genesis = parse_hex_array(&self.genesis)
            .map_err(|error| Error::Argument(format!("--genesis is not a block hash: {error}")))?;
        let pair = ed25519::Pair::from_seed(&node_key::read(&self.node_key_file)?);
        let key = pair.public().0;
        let payload =
            pallet_reputation_runtime_api::bind_payload(&genesis, &self.account, &key, self.nonce);
        Ok(NodeProof { key: H256(key), proof: H512(pair.sign(&payload).0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binding_is_withdrawn_after_its_delay() {
        let key = [7; 32];
        assert_eq!(next_step(key, None, 5), Ok(pallet_reputation::Call::unbind_peer { key }));
        assert_eq!(next_step(key, Some(9), 5), Err(4));
        assert_eq!(next_step(key, Some(9), 9), Ok(pallet_reputation::Call::withdraw { key }));
    }

    #[test]
    fn proof_is_ready_for_a_dapp() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("0x{}\r\n", hex::encode([7; 32]))).unwrap();
        let command = |genesis: &str| BindProof {
            account: parse_account(" 5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty\n").unwrap(),
            node_key_file: file.path().to_owned(),
            genesis: genesis.to_owned(),
            nonce: 0,
            json: true,
        };
        let zeros = "0".repeat(64);
        let proof = command(&zeros).sign().unwrap();
        let key = ed25519::Pair::from_seed(&[7; 32]).public();
        assert_eq!(json!(proof.key), format!("0x{}", hex::encode(key.0)));
        assert_eq!(json!(proof.proof), format!("0x{}", hex::encode(proof.proof)));
        let with_prefix = command(&format!("0x{zeros}")).sign().unwrap();
        assert_eq!(with_prefix.proof, proof.proof, "ed25519 signatures are deterministic");
        let error = command("0x12").sign().err().unwrap().to_string();
        assert!(error.contains("--genesis is not a block hash"), "{error}");
    }
}
