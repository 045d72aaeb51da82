//! `content_v1_link`.

use jsonrpsee::core::RpcResult;
use nsn_http::{Link, LinkName, Version};
use nsn_primitives::api::FilmLink;
use nsn_relay::{ContentId, Verdict};

use super::{Deps, bad_argument, failed};
use crate::catalogue::{Catalogue, ReadError};

/// The link with this name, or of this content.
pub(super) async fn find(services: &Deps, text: &str) -> RpcResult<Option<FilmLink>> {
    let found = match (LinkName::parse(text), text.parse()) {
        (Some(name), _) => named(services, name).await?,
        (None, Ok(id)) => of_content(&services.catalogue, id).await.map_err(failed)?,
        (None, Err(_)) => return Err(bad_argument("a link is ADDRESS/NAME, or a content id")),
    };
    let Some(link) = found else { return Ok(None) };

    let verdict = services.verdict(link.content_id);
    if verdict == Verdict::Removed {
        return Ok(None);
    }

    let shown = |text| if verdict.is_forbidden() { String::new() } else { text };
    Ok(Some(FilmLink {
        link: link.name.to_string(),
        content_id: link.content_id.to_string(),
        title: shown(link.title),
        description: shown(link.description),
        replaced_ms: link.replaced_ms,
    }))
}

/// A link of this node or the chain, or else of a partner.
async fn named(services: &Deps, name: LinkName) -> RpcResult<Option<Link>> {
    let known = services.catalogue.link(name.clone(), services.uploads.uploads.as_deref()).await;
    if let Some(link) = known.map_err(failed)? {
        return Ok(Some(link));
    }

    match services.partner_links.find(None, &name).await {
        // Programs ask whether a name of their account is free, which must not depend on partners.
        Err(_) if !name.is_local() => Ok(None),
        found => found.map_err(failed),
    }
}

async fn of_content(catalogue: &Catalogue, id: ContentId) -> Result<Option<Link>, ReadError> {
    let registration = catalogue.registration(id).await?;
    Ok(match catalogue.versions(Vec::from_iter(registration)).await?.pop() {
        Some(Version::Current(link)) => Some(Link::clone(&link)),
        _ => None,
    })
}
