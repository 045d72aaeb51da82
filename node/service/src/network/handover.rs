//! Finds the films that would be lost with a node that leaves the network.
//!
//! It asks that node what it stores, and the others whether they have it. The census is not used: it knows only
//! registered films, and its answers may be hours old. A node that would be the last holder of a film first reads its copy.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use libp2p::PeerId;
use nsn_overview::Role;
use nsn_p2p::{Overlay, identity::key_of};
use nsn_primitives::{
    AccountId,
    api::{HandoverFilm, HandoverPage},
    catalogue::{Content, State},
};
use nsn_relay::{
    BlobId, ContentId,
    placement::plan::NEXT_IN_LINE,
    wire::{StoredFilm, StoredPage, Verification, WHOLE},
};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::contact::{Contacts, TIMEOUT, Verified};
use crate::{
    catalogue::{Catalogue, ReadError, text},
    chain::{
        Client,
        storage::{self, Membership},
    },
};

/// Time for the answers of all other nodes, and then for those of the last holders. A call over HTTPS has 25 s in all.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(7);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(4);

/// Time in which a newly connected peer has identified itself.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause until the leaving node is asked again. It may get the block with its unbinding a moment later.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of nodes that are asked at a time, and of those that are asked about a film without storage nodes.
const PARALLEL: usize = 32;
const MAX_SUPER_NODES: usize = 64;

/// Why it is unknown which films a node has.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("the node is not being unbound")]
    NotLeaving,
    #[error(
        "the machine does not list its films: it is unreachable, drained, loading its index, without the disk of its films, or older than version 0.4.0, or `relay stay` was run there"
    )]
    NoList,
    #[error(transparent)]
    Chain(#[from] ReadError),
}

/// A film of the leaving node.
struct Film {
    stored: StoredFilm,
    /// Its registration, if that is active.
    registration: Option<Content<AccountId>>,
}

type Holders = HashMap<ContentId, Vec<PeerId>>;

/// What is known of the copies of a film on the nodes that stay.
#[derive(Clone, Copy, PartialEq)]
enum OtherCopy {
    /// Two of them have it, or the only one has verified it.
    Safe,
    BeingVerified,
    /// The only one is too old to verify it, so its index counts.
    Unverified,
}

/// What the check of a handover reads and asks. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Handovers {
    pub(crate) contacts: Contacts,
    pub(crate) client: Arc<Client>,
    pub(crate) catalogue: Catalogue,
    pub(crate) overview: watch::Receiver<Arc<nsn_overview::Overview>>,
    /// Whether this node is a super-node, serving or not.
    pub(crate) has_origin: bool,
}

/// Those of a page of the node's films of which no staying node has a whole copy.
pub(crate) async fn handover(
    node: &Handovers,
    peer: PeerId,
    after: Option<ContentId>,
) -> Result<HandoverPage, HandoverError> {
    let best = node.client.headers().info().best_hash;
    let is_leaving = |key: &_| storage::membership(&node.client, best, key) != Membership::Bound;
    let key = key_of(&peer).filter(is_leaving).ok_or(HandoverError::NotLeaving)?;
    if !may_store(node, peer).await {
        return Ok(HandoverPage { unfinished: Some(0), ..HandoverPage::default() });
    }

    let page =
        timeout(TIMEOUT, list(node, peer, after)).await.map_err(|_| HandoverError::NoList)?;
    let films = needed_films(node, page.films).await?;
    let copies = verify_last_copies(node, key, holders(node, peer, &films).await).await;

    let mut answer = HandoverPage {
        next: page.next.map(|id| id.to_string()),
        unfinished: page.unfinished,
        ..HandoverPage::default()
    };
    for film in films {
        match copies.get(&film.stored.id) {
            Some(OtherCopy::Safe) => {}
            Some(OtherCopy::Unverified) => answer.unverified += 1,
            Some(OtherCopy::BeingVerified) => answer.films.push(describe(film, true)),
            None => answer.films.push(describe(film, false)),
        }
    }
    Ok(answer)
}

fn is_unbinding(node: &Handovers, peer: PeerId) -> bool {
    let best = node.client.headers().info().best_hash;
    key_of(&peer).is_some_and(|key| storage::is_unbinding(&node.client, best, &key))
}

/// Whether a node may have an origin. One whose shard service is down names no roles, so its mark in identify counts.
/// Earlier versions have no mark, so their earlier roles count too.
async fn may_store(node: &Handovers, peer: PeerId) -> bool {
    let mut mark = (peer == node.contacts.local).then_some(node.has_origin);
    if let Some(overlay) = node.contacts.overlay.current() {
        if let Ok(Ok(record)) = timeout(TIMEOUT, overlay.peers.fresh_service_record(peer)).await {
            return record.roles.super_node;
        }
        mark = mark.or(timeout(IDENTIFY_TIMEOUT, is_marked(&overlay, peer)).await.ok().flatten());
    }

    let is_storage_node =
        node.catalogue.nodes().list.iter().any(|it| Some(it.key) == key_of(&peer));
    let peer_id = peer.to_string();
    let overview = node.overview.borrow();
    let seen = overview.nodes.iter().find(|it| it.peer_id == peer_id && it.seen_ms.is_some());
    let Some(roles) = seen.map(|it| &it.roles) else { return true };

    // Of a silent node, only an earlier record shows that it has no origin.
    let may_be_marked = mark.unwrap_or(!roles.contains(&Role::Relay));
    may_be_marked || is_storage_node || roles.contains(&Role::SuperNode)
}

/// Whether a peer is marked as a super-node; `None` if it is not connected. Waits until it has identified itself.
async fn is_marked(overlay: &Overlay, peer: PeerId) -> Option<bool> {
    let peer_id = peer.to_string();
    loop {
        if let Ok(peers) = overlay.peers.connected_peers().await {
            let view = peers.iter().find(|it| it.peer_id == peer_id)?;
            if view.has_origin.is_some() {
                return view.has_origin;
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Asks a node for its films until it answers.
async fn list(node: &Handovers, peer: PeerId, after: Option<ContentId>) -> StoredPage {
    loop {
        if let Some(contact) = node.contacts.of(peer)
            && let Some(page) = contact.stored(after).await
        {
            return page;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The films that were published there, or are paid for.
async fn needed_films(node: &Handovers, stored: Vec<StoredFilm>) -> Result<Vec<Film>, ReadError> {
    let registrations = node.catalogue.latest(stored.iter().map(|it| it.id).collect()).await?;
    let active = registrations.into_iter().filter(|it| it.state == State::Active);
    let mut active: HashMap<_, _> = active.map(|it| (ContentId(BlobId(it.id)), it)).collect();

    let films =
        stored.into_iter().map(|stored| Film { registration: active.remove(&stored.id), stored });
    Ok(films.filter(|film| film.stored.is_published || film.registration.is_some()).collect())
}

/// The staying nodes that say that they have each film whole. It stops asking once each film has two.
async fn holders(node: &Handovers, leaving: PeerId, films: &[Film]) -> Holders {
    let questions = questions(node, films).into_iter().filter(|(peer, _)| *peer != leaving);
    let asking = questions.map(async |(peer, films)| (peer, kept_at(node, peer, films).await));
    let mut answers = stream::iter(Vec::from_iter(asking)).buffer_unordered(PARALLEL);

    let mut holders = Holders::new();
    let collecting = async {
        while films.iter().any(|film| holders.get(&film.stored.id).is_none_or(|it| it.len() < 2))
            && let Some((peer, kept)) = answers.next().await
        {
            for id in kept.unwrap_or_default() {
                holders.entry(id).or_default().push(peer);
            }
        }
    };
    // A film without an answer stays on the list.
    let _ = timeout(ANSWERS_TIMEOUT, collecting).await;
    holders
}

/// Has each node that becomes the last holder of films verify them. A film without an entry has no other copy.
async fn verify_last_copies(
    node: &Handovers,
    leaving: [u8; 32],
    holders: Holders,
) -> HashMap<ContentId, OtherCopy> {
    let mut copies = HashMap::new();
    let mut last_copies = BTreeMap::<_, Vec<_>>::new();
    for (id, peers) in holders {
        if let [last] = peers[..] {
            last_copies.entry(last).or_default().push(id);
        }
        copies
            .insert(id, if peers.len() == 1 { OtherCopy::BeingVerified } else { OtherCopy::Safe });
    }

    let verifying = async {
        // A short film is verified within the call.
        for pause in [Duration::ZERO, RETRY_PAUSE] {
            last_copies.retain(|_, ids| {
                ids.retain(|id| copies.get(id) == Some(&OtherCopy::BeingVerified));
                !ids.is_empty()
            });
            sleep(if last_copies.is_empty() { Duration::ZERO } else { pause }).await;

            let asking = last_copies.iter().map(|(peer, ids)| verify_at(node, *peer, leaving, ids));
            let mut answers = stream::iter(Vec::from_iter(asking)).buffer_unordered(PARALLEL);
            while let Some(answer) = answers.next().await {
                for (id, copy) in answer.unwrap_or_default() {
                    copies.remove(&id);
                    copies.extend(copy.map(|copy| (id, copy)));
                }
            }
        }
    };
    let _ = timeout(VERIFY_TIMEOUT, verifying).await;
    copies
}

/// What a last holder says of each of its copies; `None` for one that it lacks.
async fn verify_at(
    node: &Handovers,
    peer: PeerId,
    leaving: [u8; 32],
    ids: &[ContentId],
) -> Option<Vec<(ContentId, Option<OtherCopy>)>> {
    let copy = |verification| match verification {
        Verification::Missing => None,
        Verification::Pending => Some(OtherCopy::BeingVerified),
        Verification::Passed => Some(OtherCopy::Safe),
    };
    let copies = match node.contacts.of(peer)?.verify(leaving, ids).await? {
        Verified::Each(verifications) => verifications.into_iter().map(copy).collect(),
        Verified::TooOld => vec![Some(OtherCopy::Unverified); ids.len()],
    };
    Some(ids.iter().copied().zip(copies).collect())
}

/// The films that each staying node is asked about.
fn questions<'a>(node: &Handovers, films: &'a [Film]) -> BTreeMap<PeerId, Vec<&'a Film>> {
    let nodes = node.catalogue.nodes();
    let mut questions = BTreeMap::<_, Vec<_>>::new();
    for film in films {
        let Some(Content { number, copies, .. }) = film.registration else { continue };
        let line = nodes.view.placement.nodes_of(number, usize::from(copies) + NEXT_IN_LINE);
        for peer in line.iter().filter_map(|index| nodes.view.peers.get(index)) {
            questions.entry(*peer).or_default().push(film);
        }
    }
    for peer in super_nodes(node) {
        questions.insert(peer, films.iter().collect());
    }

    let retired: HashSet<_> = nodes.retired().map(|it| it.key).collect();
    questions.retain(|peer, _| {
        !is_unbinding(node, *peer) && key_of(peer).is_some_and(|key| !retired.contains(&key))
    });
    questions
}

/// The nodes at which an operator may have published a film again: first those that are no storage nodes.
fn super_nodes(node: &Handovers) -> Vec<PeerId> {
    let overview = node.overview.borrow();
    let with_role = |role| overview.nodes.iter().filter(move |it| it.roles.contains(&role));
    let all = with_role(Role::SuperNode).chain(with_role(Role::Storage));
    let up = all.filter(|it| !it.state.is_down()).take(MAX_SUPER_NODES);
    up.filter_map(|it| it.peer_id.parse().ok()).collect()
}

/// The ids of those films that a node has whole, and will keep.
async fn kept_at(node: &Handovers, peer: PeerId, films: Vec<&Film>) -> Option<Vec<ContentId>> {
    let contact = node.contacts.of(peer)?;
    let ids = |films: &[&Film]| Vec::from_iter(films.iter().map(|film| film.stored.id));
    let shares = contact.kept(&ids(&films)).await?;
    let whole = films.into_iter().zip(shares).filter(|(_, share)| *share == WHOLE);
    let (mut kept, unpaid): (Vec<_>, Vec<_>) =
        whole.map(|(film, _)| film).partition(|film| film.registration.is_some());

    // A storage node soon deletes its copy of a film that is no longer paid for.
    let are_published = contact.published(&ids(&unpaid)).await.unwrap_or_default();
    kept.extend(unpaid.into_iter().zip(are_published).filter_map(|(film, is)| is.then_some(film)));
    Some(ids(&kept))
}

fn describe(Film { stored, registration }: Film, is_being_verified: bool) -> HandoverFilm {
    let title = registration.as_ref().filter(|_| !stored.is_published).map(|it| text(&it.title));
    HandoverFilm {
        content_id: stored.id.to_string(),
        title: title.unwrap_or(stored.name),
        is_registered: registration.is_some(),
        is_being_verified,
    }
}
