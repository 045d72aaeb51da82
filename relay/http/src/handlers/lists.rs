//! The answers of `/v1/contents` and `/v1/registered`. The lists may be a second old, but their verdicts are current.

use super::Front;
use crate::{
    client::Client,
    response::{ResponseBody, json, text},
};
use http::{Response, StatusCode};
use nsn_relay::gateway::Gateway;
use std::time::Instant;

impl Front {
    pub(super) fn contents(&self, client: &Client) -> Response<ResponseBody> {
        let service = client.gateway.service();
        let contents = self.catalogue.contents(Instant::now());
        let served = contents.iter().filter(|it| is_served(&service, &it.content_id));
        json(&Vec::from_iter(served))
    }

    pub(super) async fn registered(
        &self,
        client: &Client,
        before: Option<u32>,
    ) -> Response<ResponseBody> {
        let mut contents = match self.catalogue.registered(before, Instant::now()).await {
            Ok(contents) => contents.to_vec(),
            Err(message) => return text(StatusCode::SERVICE_UNAVAILABLE, &message),
        };

        let service = client.gateway.service();
        for content in &mut contents {
            content.is_available &= is_served(&service, &content.content_id);
        }
        json(&contents)
    }
}

fn is_served(service: &Gateway, id: &str) -> bool {
    id.parse().is_ok_and(|id| service.verdict(id).is_served())
}
