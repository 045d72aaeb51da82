//! `nsn-node root withdraw`: ends a standing right that `root show` lists.

use clap::Args;
use nsn_base::input::parse_hex_array;
use nsn_runtime::{AccountId, Hash, RuntimeCall};
use serde_json::json;

use super::MemberArgs;
use crate::{
    Error, parse_account,
    root::{
        Root,
        rights::{Authorization, Grants},
        sudo,
    },
};

/// `root withdraw`.
#[derive(Debug, Args)]
pub struct Withdraw {
    /// The full hash of the authorised runtime, or the address of a proxy, as `root show` prints them.
    #[arg(value_name = "HASH|ADDRESS", value_parser = parse_right)]
    right: Right,

    #[command(flatten)]
    member: MemberArgs,
}

#[derive(Clone, Debug)]
enum Right {
    Runtime(Hash),
    Proxy(AccountId),
}

fn parse_right(text: &str) -> Result<Right, String> {
    match parse_hex_array::<32>(text) {
        Ok(hash) => Ok(Right::Runtime(hash.into())),
        Err(_) => parse_account(text).map(Right::Proxy).map_err(|_| {
            "give the 64 digits of a runtime's hash, or an address, as `nsn-node root show` prints them".into()
        }),
    }
}

impl Withdraw {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let (chain, signer) = self.member.connect().await?;
        let root = Root::read(&chain, self.member.node.json).await?;
        root.check(&signer)?;

        let (call, done, field) = match &self.right {
            Right::Runtime(hash) => (
                runtime_withdrawal(&root, *hash).await?,
                format!("the runtime {hash:?} is no longer authorised"),
                ("hash", json!(hash)),
            ),
            Right::Proxy(account) => (
                proxy_withdrawal(&root, account).await?,
                format!("{account} is no longer a proxy"),
                ("account", json!(account)),
            ),
        };
        // An error, since a mistyped argument must not look like a withdrawal.
        let Some(call) = call else {
            chain.require_current()?;
            return Err(Error::Argument(
                "there is no such right, so nothing was signed: `nsn-node root show` lists them"
                    .into(),
            ));
        };

        let included = root.submit(&signer, call).await?;
        self.member.report(included, &done, vec![field])
    }
}

async fn runtime_withdrawal(root: &Root<'_>, hash: Hash) -> Result<Option<RuntimeCall>, Error> {
    let authorization = Authorization::read(root.chain).await?;
    Ok(authorization.filter(|it| it.hash == hash).map(|_| sudo(Authorization::withdrawal())))
}

/// The call that ends all listed rights of a proxy.
async fn proxy_withdrawal(
    root: &Root<'_>,
    proxy: &AccountId,
) -> Result<Option<RuntimeCall>, Error> {
    let grants = Grants::read(root).await?.all;
    let own = grants.iter().filter(|grant| grant.proxy.delegate == *proxy);
    let calls: Vec<_> = own.map(|grant| grant.withdrawal(&root.account)).collect();
    Ok((!calls.is_empty()).then(|| pallet_utility::Call::batch_all { calls }.into()))
}
