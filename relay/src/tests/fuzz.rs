//! Fuzzing of everything that is decoded from the network. The inputs are random mutations of a
//! saved corpus. `NSN_FUZZ_CASES` sets the number of cases per kind: 20,000 by default, more in its step,
//! and a twentieth of it for bodies, which are long.
//!
//! The corpus is in `relay/corpus/*.hex`, one input per line. A failing input is printed as such a
//! line; add it to the corpus, which every run tries first, unchanged. Each run uses other
//! mutations and prints the `NSN_FUZZ_SEED` that reproduces them. Whatever a decoder accepts must
//! encode to the same bytes: each value has exactly one encoding.

use super::{pipe::pipe, world::valid_response};
use crate::{
    Manifest, Substream,
    live::{Head, PartEntry, entry_of},
    tests::world,
    wire::{
        Encoding, ExchangeError, ExchangeTimeouts, GROUP_LEN, Request, RequestTransport, Response,
        ResponseReader, StreamError, decode_close_reason, decode_frame, encode_frame, get_groups,
        read_frame, split_incoming,
    },
};
use codec::{DecodeAll, Encode};
use futures::AsyncWriteExt;
use libp2p::PeerId;
use nsn_live::{
    Now,
    film::FilmBuilder,
    follower::{Follower, Received, Signer},
    recorder::{Action, Recorder},
    sender::{first_head, push_part},
};
use nsn_media::rtmp;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    env,
    fmt::Debug,
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    time::Duration,
};
use tokio::runtime::Runtime;

const CASES: u32 = 20_000;

fn corpus(name: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty()).map(|line| hex::decode(line).unwrap()).collect()
}

/// Boundary values.
const EDGES: [u8; 8] = [0, 1, 2, 3, 4, 0x7f, 0x80, 0xff];

/// Mutates an input in one to eight places: flips bits, sets bytes, truncates, repeats, or splices
/// in part of another input.
fn mutate(input: &mut Vec<u8>, corpus: &[Vec<u8>], rng: &mut StdRng) {
    for _ in 0..rng.random_range(1..=8) {
        let at = rng.random_range(0..=input.len());
        match rng.random_range(0..7) {
            0 if at < input.len() => input[at] ^= 1 << rng.random_range(0..8),
            1 if at < input.len() => input[at] = EDGES[rng.random_range(0..EDGES.len())],
            2 => input.truncate(at),
            3 => input.insert(at, rng.random()),
            4 if at < input.len() => {
                input.remove(at);
            }
            5 => {
                let end = (at + rng.random_range(0..64)).min(input.len());
                let part = input[at..end].to_vec();
                input.splice(at..at, part);
            }
            _ => {
                let other = &corpus[rng.random_range(0..corpus.len())];
                let from = rng.random_range(0..=other.len());
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
        }
    }
}

/// Reads a number from the environment.
fn env_var<T: std::str::FromStr>(name: &str) -> Option<T> {
    env::var(name).ok().and_then(|value| value.parse().ok())
}

/// Tries the whole corpus, saved under `name`, and then mutations of it. `divisor` divides the
/// number of cases.
fn fuzz(name: &str, corpus: &[Vec<u8>], divisor: u32, try_one: impl Fn(&[u8])) {
    let seed = env_var("NSN_FUZZ_SEED").unwrap_or_else(rand::random);
    println!("NSN_FUZZ_SEED={seed}");
    let try_one = |input: &[u8]| {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| try_one(input))) {
            println!("a line for relay/corpus/{name}:\n{}", hex::encode(input));
            resume_unwind(panic);
        }
    };
    corpus.iter().for_each(|input| try_one(input));
    // At most twice as long as the longest input of the corpus.
    let longest = 2 * corpus.iter().map(Vec::len).max().unwrap();
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..env_var("NSN_FUZZ_CASES").unwrap_or(CASES) / divisor {
        let mut input = corpus[rng.random_range(0..corpus.len())].clone();
        mutate(&mut input, corpus, &mut rng);
        input.truncate(longest);
        try_one(&input);
    }
}

/// Checks that an accepted frame encodes to the same bytes.
fn check_frame<T: DecodeAll + Encode + Debug>(input: &[u8]) {
    if let Ok((message, rest)) = decode_frame::<T>(input) {
        let accepted = &input[..input.len() - rest.len()];
        assert_eq!(encode_frame(&message).unwrap(), accepted, "{message:?}");
    }
}

#[test]
fn frames_decode_without_panic_to_one_value() {
    fuzz("wire.hex", &corpus("wire.hex"), 1, |input| {
        check_frame::<Request>(input);
        check_frame::<Response>(input);
    });
}

#[test]
fn manifests_decode_without_panic_to_one_value() {
    fuzz("manifest.hex", &corpus("manifest.hex"), 1, |input| {
        if let Ok(manifest) = Manifest::decode(input) {
            assert_eq!(manifest.encode(), input);
            let sum: u64 = manifest.shards().iter().map(|part| u64::from(part.len)).sum();
            assert_eq!(manifest.total_len(), sum);
        }
    });
}

#[test]
fn close_reasons_decode_without_panic() {
    fuzz("wire.hex", &corpus("wire.hex"), 1, |input| {
        let _ = decode_close_reason(input);
    });
}

/// A socket that receives these bytes, and drops what it sends.
struct Replay<R>(R);

impl<R: io::Read> io::Read for Replay<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<R> io::Write for Replay<R> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The number of parts that the bytes after an encoder's handshake give. Each must fit into a film.
fn record(input: &[u8]) -> usize {
    let handshake = &[3; 1 + 2 * 1536][..];
    let Ok((mut connection, _)) =
        rtmp::Connection::accept(Replay(io::Read::chain(handshake, input)))
    else {
        return 0;
    };
    let now = std::time::Instant::now();
    let mut recorder = Recorder::default();
    recorder.on_connected(now);
    while let Ok(Some(frame)) = connection.next_frame() {
        recorder.on_frame(frame, now);
    }
    recorder.on_disconnected(now);

    let mut film = None;
    let mut parts = 0;
    while let Some(action) = recorder.poll_action() {
        match action {
            Action::Begin(init_segment) => {
                film = Some(FilmBuilder::new(init_segment.into()).unwrap())
            }
            Action::Append(part) => {
                film.as_mut().unwrap().add(entry_of(&part.bytes), &part.bytes).unwrap();
                parts += 1;
            }
            _ => {}
        }
    }
    parts
}

#[test]
fn any_rtmp_gives_parts_of_a_film() {
    let corpus = corpus("rtmp.hex");
    assert!(corpus.iter().all(|input| record(input) > 0));
    fuzz("rtmp.hex", &corpus, 20, |input| assert!(record(input) <= input.len()));
}

#[test]
fn any_signed_head_gives_a_window_within_it() {
    let key = libp2p::identity::ed25519::Keypair::generate();
    let shard = entry_of(b"part");
    let mut head = first_head([1; 32], 5, shard);
    for is_key in [false, true, false, true] {
        push_part(&mut head, PartEntry { shard, millis: 600, is_key });
    }

    fuzz("head.hex", &[head.encode()], 20, |mut input| {
        let Ok(mutated) = <Head as codec::Decode>::decode(&mut input) else { return };
        let now = Now { instant: std::time::Instant::now(), unix_ms: 1 };
        let mut follower = Follower::new(1000, now.instant);
        for next in [head.clone(), mutated] {
            let answer = [&[0][..], &Head { time: 1, ..next }.sign(&key)].concat().into();
            let live_key = Some(key.public().to_bytes());
            let signer = Signer { account: [1; 32], live_key, quality: 0 };
            let Ok(received) = Received::verify(answer, &signer, 0, 1) else { return };
            follower.on_head(received, true, now.instant);
            follower.on_fetched(input, now);

            let window = follower.window().unwrap();
            assert!(window.start >= window.head.first);
            assert!(window.playlist.media().lines().count() < 200);

            let further = window.playlist.for_quality(&head, head.first, &window.show);
            assert!(further.media().lines().count() < 200);
        }
    });
}

/// A server that sends the same bytes to every request, over a substream of the overlay.
struct FixedResponse<'a>(&'a [u8]);

impl RequestTransport for FixedResponse<'_> {
    async fn send(&self, frame: &[u8]) -> Result<ResponseReader, ExchangeError> {
        let (near, mut far) = pipe(self.0.len().max(frame.len()).max(1));
        let substream = Substream::new(PeerId::random(), false, near);
        let reader = ResponseReader::over(substream, frame).await;
        far.write_all(self.0).await.unwrap();
        Ok(reader)
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap()
}

/// A piece as the server sends it over a substream.
fn piece(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes()[..], bytes].concat()
}

/// Reference decoder of a substream: the bytes in its pieces, and the code of its end if there is
/// one.
fn reference_decode(mut input: &[u8]) -> (Vec<u8>, Option<u8>) {
    let mut bytes = Vec::new();
    while let Some((len, rest)) = input.split_first_chunk() {
        let len = usize::try_from(u32::from_be_bytes(*len)).unwrap();
        if len == 0 {
            return (bytes, rest.first().copied());
        }
        let (piece, rest) = rest.split_at(len.min(rest.len()));
        bytes.extend_from_slice(piece);
        input = rest;
    }
    (bytes, None)
}

#[test]
fn substream_matches_the_reference_decoder() {
    let runtime = runtime();
    fuzz("substream.hex", &corpus("substream.hex"), 1, |input| {
        let (received, end) = runtime.block_on(async {
            let mut reader = FixedResponse(input).send(b"?").await.unwrap();
            let mut received = Vec::new();
            loop {
                match reader.chunk(7).await {
                    Ok(Some(bytes)) => received.extend_from_slice(&bytes),
                    Ok(None) => return (received, Some(0)),
                    Err(StreamError::Reset(code)) => return (received, Some(code)),
                    Err(error) => {
                        let truncated = StreamError::Overlay(io::ErrorKind::UnexpectedEof);
                        assert_eq!(error, truncated);
                        return (received, None);
                    }
                }
            }
        });
        assert_eq!((received, end), reference_decode(input));
    });
}

#[test]
fn request_over_a_substream_equals_the_plain_frame() {
    let runtime = runtime();
    fuzz("wire.hex", &corpus("wire.hex"), 1, |input| {
        let read = runtime.block_on(async {
            let (near, mut far) = pipe(input.len().max(1));
            far.write_all(input).await.unwrap();
            drop(far);
            let (_sender, mut receiver) =
                split_incoming(Substream::new(PeerId::random(), false, near));
            read_frame::<Request>(&mut receiver).await.ok()
        });
        assert_eq!(read, decode_frame::<Request>(input).ok().map(|(request, _)| request));
    });
}

#[test]
fn verified_body_yields_only_bytes_of_the_blob() {
    const TIMEOUTS: ExchangeTimeouts =
        ExchangeTimeouts { header: Duration::from_secs(10), stall: Duration::from_secs(10) };
    let (id, blob) = world::blob(40_000, 30);
    let ranges = [None, Some((20_000, 20_001))];
    let responses = ranges.map(|range| {
        let (header, body) = valid_response(&blob, range, Encoding::Verified);
        [piece(&encode_frame(&header).unwrap()), piece(&body), vec![0; 5]].concat()
    });
    let runtime = runtime();
    let check_groups = |input: &[u8], range| {
        runtime.block_on(async {
            let mut groups =
                get_groups(&FixedResponse(input), id, range, false, TIMEOUTS).await.ok()?;
            let (span, mut next) = (groups.span(), groups.span().first());
            while let Some((group, rest)) = groups.next().await.ok()? {
                assert_eq!(group.index, next);
                let at = (group.index * GROUP_LEN) as usize;
                assert!(blob[at..].starts_with(&group.bytes));
                (groups, next) = (rest, next + 1);
            }
            assert_eq!(next, span.end());
            Some(())
        })
    };
    for (input, range) in responses.iter().zip(ranges) {
        assert_eq!(check_groups(input, range), Some(()));
    }
    let corpus = [corpus("body.hex"), responses.to_vec()].concat();
    fuzz("body.hex", &corpus, 20, |input| {
        for range in ranges {
            check_groups(input, range);
        }
    });
}

#[test]
fn corpus_contains_valid_inputs() {
    let is_accepted = |input: &Vec<u8>| {
        decode_frame::<Request>(input).is_ok() || decode_frame::<Response>(input).is_ok()
    };
    assert!(corpus("wire.hex").iter().filter(|input| is_accepted(input)).count() >= 8);
    let manifests = corpus("manifest.hex");
    assert!(manifests.iter().filter(|input| Manifest::decode(input).is_ok()).count() >= 2);
    assert!(corpus("substream.hex").iter().any(|input| reference_decode(input).1 == Some(0)));
}
