//! Links as pages and JSON-RPC show them: those of the chain, and those of this node's invitations.

use nsn_http::{Link, LinkName, Version};
use nsn_primitives::{
    AccountId,
    catalogue::{self, Content},
    parse_account,
};
use nsn_relay::{BlobId, ContentId};
use nsn_upload::{Listing, Uploads};

use super::{Catalogue, ReadError, text};
use crate::chain::{Chain, Client, time::Calendar};

impl Catalogue {
    /// The link of an account, or of one of these invitations.
    pub(crate) async fn link(
        &self,
        link: LinkName,
        uploads: Option<&Uploads>,
    ) -> Result<Option<Link>, ReadError> {
        if link.is_local() {
            return Ok(uploads.and_then(|it| it.link(&link.name)).map(of_invitation));
        }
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
        Listing::Linked(link) => Version::Current(of_invitation(link).into()),
        Listing::Replaced => Version::Replaced,
    }
}

fn of_invitation(link: nsn_upload::Link) -> Link {
    let nsn_upload::Link { name, content_id, title, description, replaced_ms } = link;
    Link {
        name: LinkName { owner: LinkName::LOCAL.into(), name },
        content_id,
        title,
        description,
        replaced_ms,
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
