//! Links as pages and JSON-RPC show them: those of the chain, and those of this node's invitations.

use nsn_http::{Link, LinkName, Version};
use nsn_primitives::{
    AccountId,
    catalogue::{self, Content},
    parse_account,
};
use nsn_relay::{BlobId, ContentId};
use nsn_upload::{Listing, Publication, Uploads};

use super::{Catalogue, ReadError, text};
use crate::chain::{Chain, Client, time::Calendar};

impl Catalogue {
    /// The link of an account, or of one of these invitations.
    pub(crate) async fn link(
        &self,
        link: LinkName,
        uploads: Option<&Uploads>,
    ) -> Result<Option<Link>, ReadError> {
        let Some(own) = uploads.and_then(|uploads| own_link(&link, uploads)) else {
            return self.link_on_chain(link).await;
        };

        let is_settled = own.publication.as_ref().is_some_and(Publication::is_settled);
        let mut found = of_invitation(own);
        // The chain knows of takedowns, and is newer than a restored backup.
        if is_settled && let Ok(Some(on_chain)) = self.link_on_chain(found.name.clone()).await {
            found = on_chain;
        }
        Ok(Some(Link { name: link, ..found }))
    }

    async fn link_on_chain(&self, link: LinkName) -> Result<Option<Link>, ReadError> {
        let Ok(account) = parse_account(&link.owner) else { return Ok(None) };

        let client = self.client.clone();
        let read = move |api: &dyn Chain, at| {
            let found = api.link(at, account.clone(), link.name.into())?;
            Ok(found.map(|it| of_chain(&client, &account, it)))
        };
        let found = self.read(read).await?.flatten();
        if found.is_none() {
            self.check_recent()?;
        }
        Ok(found)
    }

    /// What each of these registrations is to its link.
    pub(crate) async fn versions(
        &self,
        contents: Vec<Content<AccountId>>,
    ) -> Result<Vec<Version>, ReadError> {
        if contents.is_empty() {
            return Ok(Vec::new());
        }

        let client = self.client.clone();
        let read = move |api: &dyn Chain, at| {
            let mut links =
                api.links_of(at, contents.iter().map(|it| it.number).collect())?.into_iter();
            let version = |content: &Content<AccountId>| match links.next().flatten() {
                Some(link) if link.target.content == content.id => {
                    Version::Current(of_chain(&client, &content.publisher, link).into())
                }
                Some(_) => Version::Replaced,
                None => Version::Unlinked,
            };
            Ok(contents.iter().map(version).collect())
        };
        Ok(self.read(read).await?.unwrap_or_default())
    }
}

/// What an uploaded film is to its link.
pub(crate) fn uploaded_version(listing: Listing) -> Version {
    match listing {
        Listing::Linked(link) => Version::Current(of_invitation(*link).into()),
        Listing::Replaced => Version::Replaced,
    }
}

/// Whether a link is that of an upload to this node.
pub(crate) fn is_own_link(name: &LinkName, uploads: Option<&Uploads>) -> bool {
    uploads.is_some_and(|uploads| own_link(name, uploads).is_some())
}

fn own_link(name: &LinkName, uploads: &Uploads) -> Option<nsn_upload::Link> {
    uploads.link(&name.name).filter(|link| name.is_local() || link.owner() == name.owner)
}

fn of_invitation(link: nsn_upload::Link) -> Link {
    Link {
        content_id: link.played_id(),
        name: LinkName { owner: link.owner().into(), name: link.name },
        title: link.title,
        description: link.description,
        replaced_ms: link.replaced_ms,
    }
}

fn of_chain(client: &Client, account: &AccountId, link: catalogue::Link) -> Link {
    Link {
        name: LinkName { owner: account.to_string(), name: text(&link.name) },
        content_id: ContentId(BlobId(link.target.content)),
        title: text(&link.target.title),
        description: text(&link.target.description),
        replaced_ms: link.previous.map(|_| Calendar::new(client).time(link.since)),
    }
}
