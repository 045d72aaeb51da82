//! Further qualities beside the first one at a node.

use libp2p::identity::ed25519::Keypair;
use nsn_live::{
    Now,
    follower::{Received, Signer, Step},
    ladder::{Availability, Ladder},
    sender::{first_head, push_part},
    show::{Quality, Show},
    window::Window,
};
use nsn_shard::{
    content::manifest::ShardEntry,
    live::{Head, PartEntry, entry_of},
};
use proptest::{prelude::*, test_runner::RngSeed};
use std::time::{Duration, Instant};

pub(crate) const PART_MILLIS: u16 = 550;
const RATE: u64 = 1_250_000;

/// A sender with one further quality, and its super-node.
pub(crate) struct Stream {
    ladder: Ladder,
    now: Now,
    key: Keypair,
    heads: [Head; 2],
    part_len: u32,
    /// Number of parts from one key part to the next.
    gop: u32,
}

impl Stream {
    pub(crate) fn new(gop: u32) -> Self {
        let now = Now { instant: Instant::now(), unix_ms: 1 << 40 };
        let mut ladder = Ladder::new(RATE, now.instant);
        ladder.on_parent(true);

        let heads = [0, 1].map(|quality| first_head([1; 32], 5, entry_of(&[quality])));
        Self { ladder, now, key: Keypair::generate(), heads, part_len: 1000, gop }
    }

    pub(crate) fn signer(&self, quality: u8) -> Signer {
        Signer { account: [1; 32], live_key: Some(self.key.public().to_bytes()), quality }
    }

    pub(crate) fn window(&self, quality: u8) -> &Window {
        self.ladder.window(quality).unwrap()
    }

    /// Adds a part at the sender. Only those of the first quality take time.
    pub(crate) fn record(&mut self, quality: u8) {
        let head = &mut self.heads[usize::from(quality)];
        let number = head.end();
        let shard =
            ShardEntry { len: self.part_len, ..entry_of(format!("{quality} {number}").as_bytes()) };
        push_part(
            head,
            PartEntry { shard, millis: PART_MILLIS, is_key: number.is_multiple_of(self.gop) },
        );

        if quality == 0 {
            self.now.instant += Duration::from_millis(PART_MILLIS.into());
            self.now.unix_ms += u64::from(PART_MILLIS);
        }
    }

    /// Passes the newest head to the node. Returns whether its parts have to wait for the rate limit.
    fn offer(&mut self, quality: u8) -> bool {
        self.now.unix_ms += 1;
        let head = Head { time: self.now.unix_ms, ..self.heads[usize::from(quality)].clone() };
        let answer = [&[0][..], &head.sign_quality(quality, &self.key)].concat().into();
        let received =
            Received::verify(answer, &self.signer(quality), 0, self.now.unix_ms).unwrap();

        let step = self.ladder.on_head(quality, received, true, self.now.instant);
        matches!(step, Step::Fetch { not_before: Some(_), .. })
    }

    /// Records a part and delivers it. Returns the same as `offer`.
    pub(crate) fn send(&mut self, quality: u8) -> bool {
        self.record(quality);
        let is_delayed = self.offer(quality);

        let show =
            Show { part_target: Some(600), qualities: vec![Quality::default()], ..Show::default() };
        self.ladder.on_fetched(quality, &show.append_to(b"\0\0\0\x08ftyp\0\0\0\x08moov"), self.now);
        is_delayed
    }

    fn send_several(&mut self, quality: u8, parts: u32) {
        for _ in 0..parts {
            self.send(quality);
        }
    }
}

#[test]
fn quality_is_available_only_while_it_keeps_up() {
    let mut stream = Stream::new(2);
    stream.send(0);
    assert_eq!(stream.ladder.availability(1), Availability::Expected);
    assert_eq!(stream.ladder.availability(2), Availability::Unavailable);

    stream.send(1);
    stream.send_several(0, 5);
    assert_eq!(stream.ladder.availability(1), Availability::Available);

    stream.send(0);
    assert_eq!(stream.ladder.availability(1), Availability::Unavailable);
    assert_eq!(stream.ladder.availability(0), Availability::Available);

    stream.send_several(1, 6);
    assert!(stream.ladder.qualities()[0].is_available);
}

#[test]
fn quality_that_never_arrives_becomes_unavailable() {
    let mut stream = Stream::new(2);
    stream.send_several(0, 6);
    assert_eq!(stream.ladder.availability(1), Availability::Unavailable);
}

#[test]
fn quality_waits_for_the_first_one_and_ends_with_its_stream() {
    let mut stream = Stream::new(2);
    stream.send(0);
    stream.send(1);
    stream.record(1);
    stream.offer(1);
    assert!(stream.ladder.is_ahead(1));

    stream.heads[0] = first_head([1; 32], 6, entry_of(b"next"));
    stream.send(0);
    assert!(!stream.ladder.is_ahead(1));

    stream.ladder.on_fetched(1, &[], stream.now);
    assert!(stream.ladder.window(1).is_none());
}

#[test]
fn further_quality_gets_the_rate_and_memory_that_the_first_one_leaves() {
    let mut stream = Stream::new(2);
    stream.part_len = 600_000;

    let mut is_delayed = false;
    for _ in 0..200 {
        assert!(!stream.send(0));
        is_delayed = stream.send(1);
    }
    assert!(is_delayed);

    let held =
        [0, 1].map(|quality| stream.window(quality).head.end() - stream.window(quality).start);
    assert_eq!(held[0], 64);
    assert_eq!(held[0] + held[1], (48 << 20) / stream.part_len);
}

/// The lines of a playlist that players compare between qualities.
fn segment_lines(window: &Window) -> Vec<String> {
    let is_compared = |line: &&str| !line.contains("PART") && !line.contains("HINT");
    window.playlist.media().lines().filter(is_compared).map(String::from).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn late_quality_has_the_segments_of_the_first_one(gop in 1..16_u32, lag in 0..5_u32) {
        let mut stream = Stream::new(gop);
        stream.send_several(0, lag);

        for end in 1..80 {
            stream.send(0);
            stream.send(1);
            prop_assert!(segment_lines(stream.window(0)).starts_with(&segment_lines(stream.window(1))));

            let hint = format!("URI=\"{end}-{end}.mp4\"\n");
            prop_assert!(stream.window(1).playlist.media().ends_with(&hint));
        }
    }
}
