//! A content as one sequence of bytes: reads ranges of it from its shards.

mod reader;
mod speed;

pub(crate) use reader::{ContentReader, SLOW_AFTER};

use nsn_media::Table;
use nsn_relay::{
    ContentId, Manifest,
    gateway::{GatewayClient, GatewayRequest, Playback, Refused},
    store::films::Film,
    wire::{Encoding, Priority},
};
use std::{ops::Range, sync::Arc};

/// Reads the small things that a response depends on, under the limits of a client.
pub(crate) struct Reading {
    pub(crate) client: GatewayClient,
    pub(crate) priority: Priority,
    /// Whether what is not stored here is fetched.
    pub(crate) fill: bool,
}

impl Reading {
    /// A content from the index, or else from its manifest.
    pub(crate) async fn film(&self, id: ContentId) -> Result<Arc<Film>, ReadError> {
        let film = match self.client.films().get_unless_removed(id) {
            Some(film) => film,
            None => self.read_manifest(id).await?,
        };
        let checked = self.client.service().check(id).await;
        checked.map_err(|refusal| ReadError::Refused(self.client.refuse(refusal)))?;
        Ok(film)
    }

    async fn read_manifest(&self, id: ContentId) -> Result<Arc<Film>, ReadError> {
        let Self { client, priority, fill } = self;
        let (encoding, priority, fill) = (Encoding::Raw, *priority, *fill);
        let request = GatewayRequest { id: id.into(), range: None, encoding, priority, fill };
        let mut body =
            client.get_part(request, &Playback::default()).await.map_err(ReadError::Refused)?;
        let mut manifest = Vec::with_capacity(usize::try_from(body.total()).unwrap_or(0));
        while let Some(pieces) = body.next().await.map_err(ReadError::Refused)? {
            pieces.iter().for_each(|piece| manifest.extend_from_slice(piece));
        }
        Ok(client.films().learn(&Manifest::decode(&manifest).map_err(|_| ReadError::NotContent)?))
    }

    /// A range within a content.
    pub(crate) async fn bytes(
        &self,
        film: &Arc<Film>,
        range: Range<u64>,
    ) -> Result<Vec<u8>, ReadError> {
        let (film, client) = (Arc::clone(film), self.client.clone());
        let mut reader = ContentReader::new(film, client, vec![range], self.priority, self.fill);
        let mut bytes = Vec::new();
        while let Some(piece) = reader.next_piece().await? {
            bytes.extend(piece);
        }
        Ok(bytes)
    }

    /// The names of a content's parts. There are none unless it is a film file with a valid table.
    pub(crate) async fn table(&self, film: &Arc<Film>) -> Result<Table, ReadError> {
        let total = film.manifest.total_len();
        let range = Table::position(film.manifest.media_type(), total).unwrap_or_default();
        Ok(Table::decode(&self.bytes(film, range).await?, total).unwrap_or_default())
    }
}

/// Why a range cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The shard service refused a shard.
    #[error("shard refused: {}", .0.refusal.label())]
    Refused(Refused),
    /// The blob is not the manifest of a content.
    #[error("no manifest")]
    NotContent,
    /// The lookup task failed.
    #[error("internal error")]
    Internal,
}
