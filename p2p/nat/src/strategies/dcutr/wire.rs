//! DCUtR messages: two peers connected through a relay exchange their observed addresses and
//! synchronise a simultaneous dial.
//!
//! Message types and names are those of libp2p's specification `relay/DCUtR.md`.

use crate::{
    Multiaddr,
    address::is_circuit,
    delimited::{read, write},
};
use futures::{AsyncRead, AsyncWrite};
use libp2p::StreamProtocol;
use std::{io, time::Instant};
use tokio::time::sleep;

pub(super) const PROTOCOL: StreamProtocol = StreamProtocol::new("/libp2p/dcutr");

/// Maximum message size in bytes.
const MAX_MESSAGE: usize = 4096;

const CONNECT: i32 = 100;
const SYNC: i32 = 300;

#[derive(Clone, PartialEq, prost::Message)]
struct HolePunch {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", repeated, tag = "2")]
    addresses: Vec<Vec<u8>>,
}

impl HolePunch {
    fn connect(addrs: &[Multiaddr]) -> Self {
        Self { kind: CONNECT, addresses: addrs.iter().map(Multiaddr::to_vec).collect() }
    }

    /// Returns the addresses of a CONNECT message.
    fn into_addresses(self) -> io::Result<Vec<Multiaddr>> {
        if self.kind != CONNECT {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let addresses =
            self.addresses.into_iter().filter_map(|addr| Multiaddr::try_from(addr).ok());
        Ok(addresses.filter(|addr| !is_circuit(addr)).collect())
    }
}

/// Initiates an exchange. Returns the peer's addresses, possibly none, when it is time to dial
/// them.
pub(super) async fn initiate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    addrs: &[Multiaddr],
) -> io::Result<Vec<Multiaddr>> {
    write(stream, &HolePunch::connect(addrs)).await?;
    let sent = Instant::now();
    let addresses = read::<HolePunch>(stream, MAX_MESSAGE).await?.into_addresses()?;
    let round_trip = sent.elapsed();
    write(stream, &HolePunch { kind: SYNC, addresses: Vec::new() }).await?;
    // The peer dials when it receives the SYNC message.
    sleep(round_trip / 2).await;
    Ok(addresses)
}

/// Responds to [`initiate`]. Returns the peer's addresses when it is time to dial them.
pub(super) async fn respond(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    addrs: &[Multiaddr],
) -> io::Result<Vec<Multiaddr>> {
    let addresses = read::<HolePunch>(stream, MAX_MESSAGE).await?.into_addresses()?;
    write(stream, &HolePunch::connect(addrs)).await?;
    let sync: HolePunch = read(stream, MAX_MESSAGE).await?;
    if sync.kind == SYNC { Ok(addresses) } else { Err(io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delimited::tests::with_input;
    use proptest::prelude::*;
    use prost::Message as _;

    fn at(n: u8) -> Multiaddr {
        format!("/ip4/8.8.8.{n}/udp/1/quic-v1").parse().unwrap()
    }

    fn connect(addrs: &[Multiaddr]) -> Vec<u8> {
        HolePunch::connect(addrs).encode_length_delimited_to_vec()
    }

    /// A SYNC message (type 300).
    const SYNC_MESSAGE: [u8; 4] = [3, 0x08, 0xac, 0x02];

    #[tokio::test]
    async fn peers_exchange_observed_addresses() {
        let mut stream = with_input(connect(&[at(2)]));
        assert_eq!(initiate(&mut stream, &[at(1)]).await.unwrap(), [at(2)]);
        assert_eq!(*stream.get_ref().writer(), [connect(&[at(1)]), SYNC_MESSAGE.to_vec()].concat());

        let mut stream = with_input([connect(&[at(1)]), SYNC_MESSAGE.to_vec()].concat());
        assert_eq!(respond(&mut stream, &[at(2)]).await.unwrap(), [at(1)]);
        assert_eq!(*stream.get_ref().writer(), connect(&[at(2)]));
    }

    #[tokio::test]
    async fn circuit_addresses_are_ignored() {
        let relay = "/ip4/8.8.8.8/tcp/1/p2p/12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
        let circuit: Multiaddr = format!("{relay}/p2p-circuit").parse().unwrap();
        let mut message = HolePunch::connect(&[circuit, at(1)]);
        message.addresses.push(vec![0xff; 9]);
        let mut stream = with_input(message.encode_length_delimited_to_vec());
        assert_eq!(initiate(&mut stream, &[]).await.unwrap(), [at(1)]);

        assert!(initiate(&mut with_input(SYNC_MESSAGE.to_vec()), &[]).await.is_err());
        let twice = connect(&[at(1)]).repeat(2);
        assert!(respond(&mut with_input(twice), &[]).await.is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(async {
                let _ = initiate(&mut with_input(bytes.clone()), &[]).await;
                let _ = respond(&mut with_input(bytes), &[]).await;
            });
        }
    }
}
