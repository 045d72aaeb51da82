//! Answers HTTP requests.

mod content;
mod finish;
pub(crate) mod json_rpc;
mod links;
mod lists;
mod live;
pub(crate) mod pages;
mod redirect;
mod relays;
pub(crate) mod removals;
pub(crate) mod uploads;

use self::{json_rpc::Endpoint, pages::Pages, removals::RemovalBudget};
use crate::{
    access_log::{AccessLog, LogEntry},
    catalogue::CachedCatalogue,
    client::Client,
    config::Config,
    metrics::Metrics,
    partners::{Partners, Urgency},
    response::{
        NSN_LOAD, ResponseBody,
        encoding::Encoder,
        failure::{Failure, failure_response},
        preflight, text,
    },
    route::{ChannelForm, Page, Route, route, upload_path},
};
use http::{Method, Request, Response, StatusCode};
use hyper::body::{Body, Incoming};
use nsn_overview::Overview;
use nsn_relay::{
    gateway::{FULL_LOAD, Gateway},
    traffic,
};
use std::{pin::pin, sync::Arc};
use tokio::sync::watch;

/// What all connections share.
pub(crate) struct Front {
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
    pub(crate) traffic: watch::Receiver<traffic::Status>,
    pub(crate) catalogue: CachedCatalogue,
    pub(crate) pages: Pages,
    pub(crate) metrics: Metrics,
    /// See [`Deps::reloaded`](crate::Deps::reloaded).
    pub(crate) reloaded: watch::Receiver<Config>,
    pub(crate) encoder: Encoder,
    pub(crate) removal_budget: RemovalBudget,
    pub(crate) access_log: AccessLog,
    pub(crate) overview: watch::Receiver<Arc<Overview>>,
    /// `None` if JSON-RPC is off.
    pub(crate) json_rpc: Option<Endpoint>,
    /// `None` if uploads are off.
    pub(crate) uploads: Option<Arc<uploads::Endpoint>>,
    /// Whether other relays answer under the same name.
    pub(crate) has_shared_name: bool,
}

impl Front {
    /// `None` if viewers are not sent elsewhere.
    fn partners(&self) -> Option<&Partners> {
        self.reloaded.borrow().partners.is_some().then_some(&self.pages.network.partners)
    }

    /// Answers a request. Never fails: errors are responses.
    pub(crate) async fn respond(
        self: &Arc<Self>,
        client: Client,
        request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, ());
        let client = client.viewer(request.headers(), &self.reloaded.borrow().trusted_proxies);
        let watch = client.stall_watch.clone();
        let metrics = self.metrics.clone();
        let gateway = client.gateway.logs_requests().then(|| client.gateway.clone());
        let entry = self.access_log.begin(client.addr, watch, gateway, &request, metrics);
        let answering = pin!(self.answer(&client, &request, body, &entry));
        let answered = client.gateway.unless_aborted(answering).await;
        let answered = answered.map_err(Failure::Refused).flatten();
        let mut response = answered.unwrap_or_else(|failure| {
            if let Failure::Refused(refused) = &failure {
                entry.set_refusal(refused.refusal);
            }
            failure_response(&failure)
        });
        let urgency = match response.status() {
            _ if response.extensions().get::<live::SenderPause>().is_some() => None,
            StatusCode::SERVICE_UNAVAILABLE => Some(Urgency::Full),
            StatusCode::BAD_GATEWAY => Some(Urgency::NoSource),
            _ => None,
        };
        if let Some(urgency) = urgency
            && let Some(redirect) =
                self.hand_over(Some(&client), client.addr, &request, urgency).await
        {
            response = redirect;
        }

        let response = self.finish(Some(&client), &request, response).await;
        entry.set_status(response.status(), response.body().size_hint().exact());
        response
    }

    async fn answer(
        self: &Arc<Self>,
        client: &Client,
        request: &Request<()>,
        body: Incoming,
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        if upload_path(request.uri()).is_some() {
            return Box::pin(self.upload(client, request, body)).await;
        }

        match *request.method() {
            Method::GET | Method::HEAD => {}
            Method::OPTIONS => return Ok(preflight()),
            Method::POST if request.uri().path() == "/" => {
                let endpoint = self.json_rpc.as_ref().ok_or(Failure::Method)?;
                return Ok(Box::pin(endpoint.answer(client.addr, body)).await);
            }
            _ => return Err(Failure::Method),
        }
        let route = route(request.uri()).map_err(Failure::Route)?;
        entry.set_target(route.target());
        if let Some(redirect) = self.redirect_new_viewer(client, request).await {
            return Ok(redirect);
        }

        match route {
            // Programs would take a film that these lists lack for a removed one.
            Route::Contents
            | Route::Registered { .. }
            | Route::Page(Page::Feed | Page::Channel(_, ChannelForm::Feed))
                if !self.pages.cards.catalogue.is_listed() =>
            {
                Err(Failure::Indexing)
            }
            Route::Content(id, part) => {
                self.content(client, request, id, part.as_deref(), entry).await
            }
            Route::Manifest { id, to } => self.manifest(client, request, id, to, entry).await,
            Route::Shard { id, from, to } => self.shard(client, request, id, from, to, entry).await,
            Route::Contents => Ok(self.contents(client)),
            Route::Registered { before } => Ok(self.registered(client, before).await),
            Route::Relays { region, with_others } => {
                Ok(self.relays(client.addr, region, with_others).await)
            }
            Route::Live { address, quality, path } => {
                Box::pin(live::answer(client, request, &address, quality, path, entry)).await
            }
            Route::Health => Ok(self.health()),
            Route::Link(name, extension) => {
                self.link(client.addr, &name, extension.as_deref()).await
            }
            Route::OwnLink(name) => self.own_link(&name).await,
            Route::Removals => self.removals(client.addr, request),
            Route::Page(page @ Page::Private { .. }) => {
                self.private_page(Some(client), client.addr, request, &page).await
            }
            Route::Page(page) => Box::pin(self.pages.answer(client, request, page)).await,
        }
    }

    fn health(&self) -> Response<ResponseBody> {
        match self.gateway.borrow().as_ref() {
            Some(gateway) if gateway.is_leaving() => {
                text(StatusCode::SERVICE_UNAVAILABLE, "draining")
            }
            Some(gateway) if gateway.has_failed() => {
                text(StatusCode::SERVICE_UNAVAILABLE, "the disk has failed")
            }
            Some(gateway) => {
                // The status stays, or a load balancer would drop the last relay with all that it has cached.
                let is_cut_off = self.overview.borrow().is_cut_off_relay();
                let load = if is_cut_off { FULL_LOAD } else { gateway.load() };

                let mut response = text(StatusCode::OK, "serving");
                response.headers_mut().insert(NSN_LOAD, u16::from(load).into());
                response
            }
            None => text(StatusCode::SERVICE_UNAVAILABLE, "not running"),
        }
    }
}
