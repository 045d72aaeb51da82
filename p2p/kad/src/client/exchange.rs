//! One exchange on a stream: writes a request and reads its response.

use super::{
    Receipt, Reply, Request,
    wire::{self, MAX_MESSAGE},
};
use crate::{
    AddressPolicy,
    identity::key_of,
    rpc::{DropReason, KadQuery, KadResponse, RequestFailure},
};
use futures::{AsyncRead, AsyncWrite, AsyncWriteExt};
use libp2p::core::upgrade::NegotiationError;
use std::io;

/// Providers that a peer stores for one key.
const MAX_PROVIDERS: usize = 20;

/// Why an exchange failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExchangeError {
    /// No response arrived. A reused stream may have been closed by the peer long ago.
    Stale,
    /// A permanent failure.
    Failed(RequestFailure),
}

/// Writes a request and reads its response. The peer reads all messages of
/// [`Request::AddProviders`] in order and responds only to the query at the end, so its response
/// proves that all records were read.
pub(super) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &Request,
    policy: AddressPolicy,
    mut dropped: impl FnMut(DropReason, usize),
) -> Result<Reply, ExchangeError> {
    let (keys, provider, addresses) = match request {
        Request::Query(query) => {
            return ask(stream, query, policy, dropped).await.map(Reply::Query);
        }
        Request::AddProviders { keys, provider, addresses } => (keys, provider, addresses),
    };
    let malformed = ExchangeError::Failed(RequestFailure::Malformed);
    let (last, own) = keys.last().zip(key_of(provider)).ok_or(malformed)?;
    // Written in parts, so that a batch of any length takes 16 KiB of memory.
    let mut buffer = Vec::new();
    for key in keys.iter() {
        wire::encode_add_provider(key, provider, addresses, &mut buffer);
        if buffer.len() >= MAX_MESSAGE / 2 {
            write(stream, &buffer).await?;
            buffer.clear();
        }
    }
    write(stream, &buffer).await?;
    if ask(stream, &KadQuery::HasProviderRecord(*last, own), policy, &mut dropped).await?.held {
        return Ok(Reply::AddProviders(Receipt::Stored));
    }
    let others = ask(stream, &KadQuery::GetProviders(*last), policy, dropped).await?;
    let is_crowded = others.providers.len() >= MAX_PROVIDERS;
    Ok(Reply::AddProviders(if is_crowded { Receipt::Crowded } else { Receipt::Missing }))
}

/// Whether the peer lacks the protocol. A request does not wait for the negotiation, so its read shows that.
fn is_refusal(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(NegotiationError::Failed))
}

/// Writes a query and reads its response.
async fn ask(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    query: &KadQuery,
    policy: AddressPolicy,
    dropped: impl FnMut(DropReason, usize),
) -> Result<KadResponse, ExchangeError> {
    write(stream, &wire::encode_query(query)).await?;
    stream.flush().await.map_err(|_| ExchangeError::Stale)?;
    let bytes = wire::read(stream).await.map_err(|error| match error.kind() {
        _ if is_refusal(&error) => ExchangeError::Failed(RequestFailure::Unsupported),
        io::ErrorKind::InvalidData => ExchangeError::Failed(RequestFailure::Malformed),
        _ => ExchangeError::Stale,
    })?;
    wire::decode_response(query, &bytes, policy, dropped).map_err(ExchangeError::Failed)
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), ExchangeError> {
    stream.write_all(bytes).await.map_err(|_| ExchangeError::Stale)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, identity::peer_id_of};
    use futures::executor::block_on;
    use std::sync::Arc;
    use tokio_util::compat::TokioAsyncReadCompatExt;

    /// The result of an exchange with a peer that sends `response`, and the bytes written to it.
    fn run_exchange(
        request: &Request,
        response: Vec<u8>,
    ) -> (Result<Reply, ExchangeError>, Vec<u8>) {
        let mut wire = tokio::io::join(io::Cursor::new(response), Vec::new()).compat();
        let reply = block_on(exchange(&mut wire, request, AddressPolicy::Any, |_, _| {}));
        (reply, wire.into_inner().into_inner().1)
    }

    #[test]
    fn batch_is_its_records_and_a_receipt() {
        let keys: Arc<[Key]> = (0..500).map(Key::test).collect();
        let addresses: Arc<[_]> = Arc::new(["/ip4/8.8.8.8/tcp/1".parse().unwrap()]);
        let (last, provider) = (keys[499], peer_id_of(&[1; 32]).unwrap());
        let mut expected = Vec::new();
        keys.iter()
            .for_each(|key| wire::encode_add_provider(key, &provider, &addresses, &mut expected));
        expected.extend(wire::encode_query(&KadQuery::HasProviderRecord(last, [1; 32])));
        let request = Request::AddProviders { keys, provider, addresses: addresses.clone() };
        let stored =
            [&[70, 0x08, 1, 0x1a, 66, 0x0a, 64][..], &last.presence_name(&[1; 32])].concat();
        assert_eq!(
            run_exchange(&request, stored),
            (Ok(Reply::AddProviders(Receipt::Stored)), expected)
        );

        // No record, and then the key's other providers: each is field 9 with a PeerId of 38 bytes.
        for (others, receipt) in [(19, Receipt::Missing), (20, Receipt::Crowded)] {
            let peer =
                |n| [&[0x4a, 40, 0x0a, 38][..], &peer_id_of(&[n; 32]).unwrap().to_bytes()].concat();
            let body = [vec![0x08, 3], (2..).take(others).flat_map(peer).collect()].concat();
            let mut response = vec![2, 0x08, 1];
            prost::encode_length_delimiter(body.len(), &mut response).unwrap();
            let (reply, _) = run_exchange(&request, [response, body].concat());
            assert_eq!(reply, Ok(Reply::AddProviders(receipt)));
        }
    }

    #[test]
    fn missing_response_differs_from_a_malformed_one() {
        let request = Request::Query(KadQuery::FindNode(vec![1]));
        assert_eq!(run_exchange(&request, Vec::new()).0, Err(ExchangeError::Stale));
        assert_eq!(run_exchange(&request, vec![5, 1, 2]).0, Err(ExchangeError::Stale), "cut short");
        let malformed = Err(ExchangeError::Failed(RequestFailure::Malformed));
        assert_eq!(run_exchange(&request, vec![0xff; 9]).0, malformed);
        assert_eq!(run_exchange(&request, vec![2, 0xff, 0xff]).0, malformed);
        assert_eq!(
            run_exchange(&request, vec![2, 0x08, 3]).0,
            malformed,
            "a response of another type"
        );
    }
}
