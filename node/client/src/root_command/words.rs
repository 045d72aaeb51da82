//! Root's calls in words, for the members who approve them.

use nsn_runtime::{Address, RuntimeCall};
use pallet_catalogue::Call as Catalogue;
use pallet_validators::Call as Validators;

use crate::{
    catalogue,
    root::{group::Group, proposal::unique_id, rights::Authorization},
    text::{escape, exact_units},
    tx::Chain,
};

/// Maximum number of characters of a call that has no words.
const MAX_RAW_CHARS: usize = 1_000;

/// The calls that a call makes through `sudo` and batches, in their order.
pub(super) fn steps(call: &RuntimeCall) -> Vec<&RuntimeCall> {
    match call {
        RuntimeCall::Sudo(pallet_sudo::Call::sudo { call }) => steps(call),
        RuntimeCall::Utility(pallet_utility::Call::batch_all { calls }) => {
            calls.iter().flat_map(steps).collect()
        }
        step => vec![step],
    }
}

/// One line for each step of a call.
pub(super) async fn describe(chain: &Chain, call: Option<&RuntimeCall>) -> Vec<String> {
    let Some(call) = call else {
        return vec!["a call that this node's blocks do not show".to_owned()];
    };

    let mut lines = Vec::new();
    for step in steps(call) {
        let raw = || format!("unknown to this program: {:.MAX_RAW_CHARS$}", format!("{step:?}"));
        let line = words(step).unwrap_or_else(raw) + &film(chain, step).await.unwrap_or_default();
        lines.push(escape(&line));
    }
    lines
}

/// Title and publisher of the registered film that a step concerns.
async fn film(chain: &Chain, step: &RuntimeCall) -> Option<String> {
    let RuntimeCall::Catalogue(
        Catalogue::take_down { id }
        | Catalogue::bar { id }
        | Catalogue::spare { id, .. }
        | Catalogue::release { id },
    ) = step
    else {
        return None;
    };
    let content =
        catalogue::content(chain, nsn_relay::ContentId(nsn_relay::BlobId(*id))).await.ok()??;
    Some(format!(", {:?} of {}", String::from_utf8_lossy(&content.title), content.publisher))
}

/// What a step does; `None` if no command makes such a step.
pub(super) fn words(step: &RuntimeCall) -> Option<String> {
    Some(match step {
        RuntimeCall::Validators(Validators::add { account }) => {
            format!("add the validator {account}")
        }
        RuntimeCall::Validators(Validators::approve { account }) => {
            format!("let {account} become a validator")
        }
        RuntimeCall::Validators(Validators::remove { account }) => {
            format!("remove the validator {account}")
        }
        RuntimeCall::Grandpa(pallet_grandpa::Call::note_stalled {
            delay,
            best_finalized_block_number,
        }) => {
            format!(
                "restart finality from block {best_finalized_block_number}, {delay} blocks into the next session"
            )
        }
        RuntimeCall::System(frame_system::Call::authorize_upgrade { code_hash }) => {
            format!("authorise the runtime with the hash {code_hash:?}")
        }
        _ if *step == Authorization::withdrawal() => {
            "withdraw the authorisation of a runtime".into()
        }
        RuntimeCall::System(_) => {
            let group = Group::recorded_by(step)?;
            format!("record that {} is {}", group.account(), group.describe())
        }
        RuntimeCall::Catalogue(call) => catalogue_words(call)?,
        RuntimeCall::Balances(pallet_balances::Call::transfer_keep_alive {
            dest: Address::Id(to),
            value,
        }) => format!("send {} UNIT to {to}", exact_units(*value)),
        RuntimeCall::Balances(pallet_balances::Call::transfer_all {
            dest: Address::Id(to),
            ..
        }) => format!("send all UNIT to {to}"),
        RuntimeCall::Proxy(pallet_proxy::Call::add_proxy {
            delegate: Address::Id(account),
            proxy_type: nsn_runtime::ProxyType::Referee,
            ..
        }) => format!("appoint the referee {account}"),
        RuntimeCall::Proxy(pallet_proxy::Call::remove_proxy {
            delegate: Address::Id(account),
            proxy_type,
            ..
        }) => format!("end the proxy {account} ({proxy_type:?})"),
        RuntimeCall::Multisig(pallet_multisig::Call::cancel_as_multi {
            call_hash,
            timepoint,
            ..
        }) => {
            let id = unique_id(*call_hash, *timepoint);
            format!("cancel the call {} (id {id})", hex::encode(call_hash))
        }
        RuntimeCall::Sudo(pallet_sudo::Call::set_key { new: Address::Id(account) }) => {
            format!("make {account} root")
        }
        RuntimeCall::Sudo(pallet_sudo::Call::sudo_as { who: Address::Id(account), call })
            if matches!(**call, RuntimeCall::Proxy(_) | RuntimeCall::Multisig(_)) =>
        {
            format!("for {account}, {}", words(call)?)
        }
        _ => return None,
    })
}

fn catalogue_words(call: &Catalogue<nsn_runtime::Runtime>) -> Option<String> {
    let (verb, id) = match call {
        Catalogue::take_down { id } | Catalogue::bar { id } => ("bar and delete", id),
        Catalogue::spare { id, spared: true } => ("spare", id),
        Catalogue::spare { id, spared: false } => ("no longer spare", id),
        Catalogue::release { id } => ("end the registration or the takedown of", id),
        Catalogue::bar_channel { account, barred: true } => {
            return Some(format!("bar the channel of {account}"));
        }
        Catalogue::bar_channel { account, barred: false } => {
            return Some(format!("allow the channel of {account}"));
        }
        _ => return None,
    };
    Some(format!("{verb} the content {}", hex::encode(id)))
}

#[cfg(test)]
mod tests {
    use nsn_runtime::AccountId;

    use super::*;
    use crate::root::sudo;

    #[test]
    fn each_step_of_a_batch_is_shown_and_others_get_no_words() {
        let account = AccountId::from([1; 32]);
        let who = Address::Id(account.clone());
        let hidden = Box::new(pallet_sudo::Call::set_key { new: who.clone() }.into());
        let calls = vec![
            sudo(Validators::remove { account: account.clone() }),
            frame_system::Call::set_code { code: Vec::new() }.into(),
            pallet_proxy::Call::add_proxy {
                delegate: who.clone(),
                proxy_type: nsn_runtime::ProxyType::Any,
                delay: 0,
            }
            .into(),
            pallet_sudo::Call::sudo_as { who, call: hidden }.into(),
        ];

        let call = sudo(pallet_utility::Call::batch_all { calls });
        let lines: Vec<_> = steps(&call).into_iter().map(words).collect();
        assert_eq!(lines, [Some(format!("remove the validator {account}")), None, None, None]);
    }
}
