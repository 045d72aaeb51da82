//! Which node an operator means, and whether it holds its account's seat. Pure: no clock or I/O.

use nsn_overview::{Node, Overview, Role, State};

/// Least number of characters of a PeerId's end, as in the table of `network status`.
const MIN_ID_LEN: usize = 6;

/// Time without an answer after which a paused or graylisted node counts as lost, in milliseconds.
const LOST_AFTER_MS: u64 = 60_000;

/// The one node with this host, address, PeerId, or end of a PeerId. A node chooses the address that it announces,
/// and a new machine may have that of an old one, so no match is preferred to another.
pub(super) fn find<'a>(overview: &'a Overview, name: &str) -> Result<&'a Node, String> {
    let id = name.trim_start_matches(['…', '.']);
    let is_named = |node: &&Node| {
        (id.len() >= MIN_ID_LEN && node.peer_id.ends_with(id))
            || node
                .urls
                .iter()
                .chain(&node.last_url)
                .any(|url| host(url).eq_ignore_ascii_case(host(name)))
            || node.shard_addrs.iter().any(|addr| addr.split('/').nth(2) == Some(host(name)))
    };

    let found: Vec<_> = overview.nodes.iter().filter(is_named).collect();
    match found.as_slice() {
        [node] => Ok(node),
        [] => Err(format!(
            "no bound node is known as {name:?}: take its id from `nsn-node network status`"
        )),
        _ => {
            let describe =
                |node: &&Node| format!("{} ({})", node.peer_id, node.state_text(overview.made_ms));
            let nodes: Vec<_> = found.iter().map(describe).collect();
            Err(format!("several nodes are known as {name:?}: name one of {}", nodes.join(", ")))
        }
    }
}

fn host(url: &str) -> &str {
    url.trim_start_matches("https://").trim_end_matches('/').trim_matches(['[', ']'])
}

/// Whether a node is known not to answer.
pub(super) fn is_lost(overview: &Overview, node: &Node) -> bool {
    let is_silent =
        node.seen_ms.is_none_or(|seen| overview.made_ms.saturating_sub(seen) > LOST_AFTER_MS);
    node.state == State::Unreachable || (node.state.is_down() && is_silent)
}

/// Whether `node` is the machine that validates for its account, which has a seat. The chain knows only the account.
/// `is_working`: whether any machine works for that seat.
pub(super) fn holds_seat(
    overview: &Overview,
    node: &Node,
    is_working: bool,
) -> Result<bool, String> {
    // Only the validators of this session have the role.
    let is_active = overview.validators.contains(&node.account);
    let may_validate = |it: &Node| {
        it.account == node.account && (!is_active || it.roles.contains(&Role::Validator))
    };
    let is_rival =
        |it: &&Node| it.peer_id != node.peer_id && may_validate(it) && !is_lost(overview, it);

    match overview.nodes.iter().find(is_rival) {
        _ if !may_validate(node) => Ok(false),
        rival if is_lost(overview, node) => Ok(rival.is_none() && !is_working),
        None => Ok(true),
        Some(rival) => Err(format!(
            "either this node or {} validates for the account {}: repeat the command once `nsn-node network status` shows which, or end the seat with `nsn-node validator remove`",
            rival.peer_id, node.account
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, role: Role, state: State) -> Node {
        let urls = vec![format!("https://{id}.example")];
        Node { peer_id: format!("12D3KooW{id}"), roles: vec![role], state, urls, ..Node::default() }
    }

    /// Nodes of one account, which is a validator.
    fn network(nodes: &[&Node]) -> Overview {
        let nodes = nodes.iter().copied().cloned().collect();
        Overview { nodes, validators: vec![String::new()], ..Overview::default() }
    }

    #[test]
    fn node_is_found_by_what_the_table_shows() {
        let old = node("former", Role::Relay, State::Unreachable);
        let mut new = node("latter", Role::Relay, State::Up);
        for name in
            ["…former", "former", "12D3KooWformer", "Former.example", "https://former.example/"]
        {
            assert_eq!(find(&network(&[&old, &new]), name), Ok(&old), "{name}");
        }
        for name in ["", "mer", "example"] {
            assert!(find(&network(&[&old]), name).is_err(), "{name}");
        }

        new.urls.clone_from(&old.urls);
        assert!(find(&network(&[&old, &new]), "former.example").unwrap_err().contains("several"));
    }

    #[test]
    fn seat_stays_if_another_machine_holds_it() {
        let living = node("living", Role::Validator, State::Up);
        let second = node("second", Role::Validator, State::Up);
        let lost = node("lost", Role::Validator, State::Unreachable);
        let relay = node("relay", Role::Relay, State::Up);
        let holds =
            |node, other, is_working| holds_seat(&network(&[node, other]), node, is_working);

        assert_eq!(holds(&living, &relay, true), Ok(true));
        assert_eq!(holds(&living, &lost, true), Ok(true));
        assert_eq!(holds(&lost, &relay, false), Ok(true));
        assert_eq!(holds(&relay, &living, true), Ok(false));
        assert_eq!(holds(&lost, &living, false), Ok(false), "its successor has new keys");
        assert_eq!(holds(&lost, &relay, true), Ok(false), "an unbound node validates");
        assert!(holds(&living, &second, true).is_err());
    }
}
