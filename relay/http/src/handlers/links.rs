//! Follows links. This reads no shard, so a full or drained node does it too.

use super::{Front, pages::Pages};
use crate::{
    client::Client,
    partners::{PartnerLinkError, links::LinkDocument},
    response::{ResponseBody, failure::Failure, header, json, redirect},
    route::{FilmRef, Page},
};
use http::{Request, Response, StatusCode, header::CACHE_CONTROL};
use nsn_relay::{ContentId, Refusal, gateway::Refused};
use nsn_site::{Link, LinkName};
use std::net::IpAddr;

/// `Cache-Control` of what a link leads to.
const CHANGING: &str = "max-age=30";

impl Front {
    /// A link as JSON, or with an extension a redirect to its content.
    pub(crate) async fn link(
        &self,
        viewer: IpAddr,
        name: &LinkName,
        extension: Option<&str>,
    ) -> Result<Response<ResponseBody>, Failure> {
        let link = self.served_link(viewer, name).await.map_err(failure)?;

        let mut response = match extension {
            Some(extension) => {
                let mut response =
                    redirect(&format!("../../content/{}.{extension}", link.content_id))?;
                *response.status_mut() = StatusCode::FOUND;
                response
            }
            None => json(&LinkDocument::new(link, false)),
        };
        response.headers_mut().insert(CACHE_CONTROL, header(CHANGING)?);
        Ok(response)
    }

    /// A link as JSON for a partner, if it is that of an upload at this node.
    pub(crate) async fn own_link(
        &self,
        name: &LinkName,
    ) -> Result<Response<ResponseBody>, Failure> {
        let cards = &self.pages.cards;
        if !cards.catalogue.is_own_link(name) {
            return Err(failure(Refusal::NotFound));
        }

        let link = cards.library.link(name).await.map_err(|_| failure(Refusal::Requests))?;
        let link = link.ok_or_else(|| failure(Refusal::NotFound))?;
        self.check_served(link.content_id).await.map_err(failure)?;

        let has_picture = cards.catalogue.picture(link.content_id).is_some();
        Ok(json(&LinkDocument::new(link, has_picture)))
    }

    /// A link, unless this node withholds its content.
    pub(super) async fn served_link(
        &self,
        viewer: IpAddr,
        name: &LinkName,
    ) -> Result<Link, Refusal> {
        let link = find(&self.pages, viewer, name).await?;
        self.check_served(link.content_id).await.map(|()| link)
    }

    /// The content that a path names, unless this node withholds it.
    pub(super) async fn content_of(
        &self,
        viewer: IpAddr,
        film: &FilmRef,
    ) -> Result<ContentId, Refusal> {
        let id = resolve(&self.pages, viewer, film).await?;
        self.check_served(id).await.map(|()| id)
    }

    /// The page of a private film. `client` is `None` for a connection that was not admitted.
    pub(crate) async fn private_page(
        &self,
        client: Option<&Client>,
        viewer: IpAddr,
        request: &Request<()>,
        page: &Page,
    ) -> Result<Response<ResponseBody>, Failure> {
        let id = match page {
            Page::Private { film: Some(film), .. } => self.content_of(viewer, film).await,
            _ => Err(Refusal::BadFrame),
        };
        self.pages.private(client, request, page, id)
    }

    async fn check_served(&self, id: ContentId) -> Result<(), Refusal> {
        // The verdict is unknown until the shard service has started.
        let gateway = self.gateway.borrow().clone().ok_or(Refusal::Requests)?;
        gateway.check(id).await
    }
}

pub(super) async fn resolve(
    pages: &Pages,
    viewer: IpAddr,
    film: &FilmRef,
) -> Result<ContentId, Refusal> {
    match film {
        FilmRef::Id(id) => Ok(*id),
        FilmRef::Link(name) => Ok(find(pages, viewer, name).await?.content_id),
    }
}

/// A link of this node or the chain, or else of a partner.
pub(super) async fn find(pages: &Pages, viewer: IpAddr, name: &LinkName) -> Result<Link, Refusal> {
    if let Some(link) = pages.cards.library.link(name).await.map_err(|_| Refusal::Requests)? {
        return Ok(link);
    }

    match pages.network.links.find(Some(viewer), name).await {
        Ok(link) => link.ok_or(Refusal::NotFound),
        Err(PartnerLinkError::Unreachable) => Err(Refusal::UpstreamFailed),
        Err(PartnerLinkError::Busy) => Err(Refusal::Requests),
    }
}

pub(super) fn failure(refusal: Refusal) -> Failure {
    Failure::Refused(Refused { refusal, retry_after: None, others: Vec::new() })
}
